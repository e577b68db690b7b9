// Refreshes the elements marked `data-live`: fetches the page again and patches only the differences, which preserves focus,
// selection and scroll position. Every page works without this script.
"use strict";

const intervalMs = Number(document.querySelector("main").dataset.every);
const pauseButton = document.getElementById("pause");
const errorStatus = document.getElementById("trouble");
let isPaused = false;

function patch(shown, fresh) {
  if (shown.nodeName !== fresh.nodeName) {
    shown.replaceWith(fresh);
  } else if (shown.nodeType !== Node.ELEMENT_NODE) {
    if (shown.nodeValue !== fresh.nodeValue) shown.nodeValue = fresh.nodeValue;
  } else if (!shown.isEqualNode(fresh)) {
    for (const { name } of [...shown.attributes]) if (!fresh.hasAttribute(name)) shown.removeAttribute(name);
    for (const { name, value } of fresh.attributes) if (shown.getAttribute(name) !== value) shown.setAttribute(name, value);
    const [before, after] = [[...shown.childNodes], [...fresh.childNodes]];
    after.forEach((child, index) => (index < before.length ? patch(before[index], child) : shown.append(child)));
    before.slice(after.length).forEach((child) => child.remove());
  }
}

// Returns an error message, or an empty string on success.
async function update() {
  let page;
  try {
    const response = await fetch(location.href, { signal: AbortSignal.timeout(15000) });
    if (response.redirected) return "Update failed: log in again.";
    page = new DOMParser().parseFromString(await response.text(), "text/html");
  } catch {
    return "Update failed: the broker is not responding.";
  }
  for (const shown of document.querySelectorAll("[data-live]")) {
    const fresh = page.getElementById(shown.id);
    if (!fresh) return `Update failed: ${page.querySelector("main .notice")?.textContent ?? "the page no longer exists."}`;
    // New messages would push an expanded one out of view.
    if (shown.id === "messages" && shown.querySelector("details[open]")) continue;
    for (const { id } of shown.querySelectorAll("details[id][open]")) page.getElementById(id)?.setAttribute("open", "");
    if (!isPaused) patch(shown, fresh);
  }
  return "";
}

async function refreshPeriodically() {
  for (;;) {
    await new Promise((resolve) => setTimeout(resolve, intervalMs));
    // A hidden tab puts no load on the cluster.
    if (isPaused || document.hidden) continue;
    const error = await update();
    if (errorStatus.textContent !== error) errorStatus.textContent = error;
    document.body.classList.toggle("outdated", error !== "");
  }
}

const browserZoneButton = document.getElementById("browser-zone");
if (browserZoneButton) {
  const { timeZone } = Intl.DateTimeFormat().resolvedOptions();
  browserZoneButton.textContent = `Use ${timeZone}`;
  browserZoneButton.hidden = false;
  browserZoneButton.addEventListener("click", () => (browserZoneButton.form.elements.zone.value = timeZone));
}

if (intervalMs) {
  pauseButton.hidden = false;
  pauseButton.addEventListener("click", () => {
    isPaused = !isPaused;
    pauseButton.textContent = isPaused ? "Resume updates" : "Pause updates";
  });
  refreshPeriodically();
}
