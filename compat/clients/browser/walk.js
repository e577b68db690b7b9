// Walks through the console as its users do: `healthy` through all of it, `troubled` when node 3 is dead, `alone` when node 2 is too,
// and `secured`, `administration` and `keycloak` on separate nodes with an authorizer.
"use strict";

const assert = require("node:assert/strict");
const http = require("node:http");
const { administration } = require("./administration.js");
const { judge, launch, open, shows, start, tabTo, tool } = require("./visitor.js");
const { keycloak } = require("./keycloak.js");
const { forms } = require("./forms.js");
const { messages } = require("./messages.js");

const { CONSOLE, CONSOLE_WITH_LOGIN } = process.env;
const MARKUP = `<img src=x onerror="alert(1)"></td><script>alert(2)</script>`;
const KEYED = "--reader-property parse.key=true --reader-property parse.headers=true";

const link = (page, name) => page.getByRole("link", { name, exact: true }).first();
const button = (page, name) => page.getByRole("button", { name, exact: true });

// Follows a link or presses a button, and waits for the page that comes.
async function go(page, control) {
  await Promise.all([page.waitForEvent("load"), control.click()]);
}

function order(number) {
  const value = { order: 4700 + number, customer: ["ada", "grace", "edsger"][number % 3], total: 9.5 * (1 + (number % 7)), paid: number % 4 > 0 };
  return `source:shop\t${value.customer}-${number % 40}\t${JSON.stringify(value)}\n`;
}

// A small shop: orders that keep coming, a group that keeps up, one that has stopped, a queue, payments in transactions.
function openShop() {
  tool("topics --create --topic orders --partitions 3 --replication-factor 3 --config min.insync.replicas=2");
  tool("topics --create --topic payments --partitions 1 --replication-factor 3 --config min.insync.replicas=3");
  tool("topics --create --topic stock --replica-assignment 3 --config cleanup.policy=compact");
  tool("topics --create --topic visits --partitions 120 --replication-factor 3");
  tool(`console-producer --topic orders ${KEYED}`, Array.from({ length: 120 }, (_, number) => order(number)).join(""));
  tool("console-consumer --topic orders --group invoicing --from-beginning --max-messages 30");
  tool("producer-perf-test --topic payments --num-records 3 --record-size 12 --throughput -1 --transactional-id till");
  start("console-consumer --topic orders --group shipping --from-beginning --command-property client.id=warehouse-1 --command-property group.protocol=consumer");
  start("console-share-consumer --topic orders --group e-mails --command-property client.id=mailer-1");
  const till = start(`console-producer --topic orders ${KEYED} --command-property linger.ms=5`);
  let number = 120;
  const coming = setInterval(() => till.stdin.write(order(number++)), 50);
  return () => clearInterval(coming);
}

async function createByKeyboard(page) {
  await page.goto("/");
  const press = async (target) => {
    await tabTo(page, target);
    await Promise.all([page.waitForEvent("load"), page.keyboard.press("Enter")]);
  };
  await press(link(page, "Topics"));
  await press(link(page, "Create a topic"));
  await tabTo(page, page.getByLabel("Name"));
  await page.keyboard.type(MARKUP);
  await press(button(page, "Create"));
  await shows(page, MARKUP, "[role=alert]");
  await judge(page);
  await tabTo(page, page.getByLabel("Name"));
  await page.keyboard.type("notes");
  await tabTo(page, page.getByLabel("Partitions"));
  await page.keyboard.type("2");
  await press(button(page, "Create"));
  await shows(page, "Topic created.");
  assert.match(tool("topics --describe --topic notes"), /PartitionCount: 2/);
}

async function produceAndFollow(page, browser) {
  const follower = await open(browser, CONSOLE);
  await follower.goto("/topics/notes/messages");
  await go(follower, button(follower, "Follow live"));
  await shows(follower, "No new messages yet.");

  await go(page, link(page, "Produce"));
  await page.getByLabel("Key", { exact: true }).fill(MARKUP);
  await page.getByRole("textbox", { name: "Value", exact: true }).fill(JSON.stringify({ [MARKUP]: MARKUP, lines: [1, 2] }));
  await page.getByLabel("Headers").fill(`${MARKUP}: ${MARKUP}`);
  await judge(page);
  await go(page, button(page, "Produce"));
  await shows(page, "Message produced.");
  await shows(page, /JSON.*"lines": \[\s+1,/s);
  await shows(page, MARKUP, "pre");
  await shows(page, MARKUP, "dd");
  await judge(page);
  const [file] = await Promise.all([page.waitForEvent("download"), link(page, "Download").click()]);
  assert.match(file.suggestedFilename(), /^notes-\d-0\.bin$/);

  await shows(follower, MARKUP, "td");
  await follower.locator("td summary").click();
  assert.deepEqual(await follower.locator("td [open] dd").allInnerTexts(), [MARKUP]);
  await judge(follower);
  await follower.locator("td summary").click();
  tool("console-producer --topic notes", Buffer.from([0, 1, 0x3c, 0x0a]));
  await shows(follower, "00 01 3c binary");
  for (const tab of [page, follower]) assert.equal(await tab.locator("main img, main script").count(), 0);
  await follower.close();
}

async function findMessages(page) {
  await page.goto("/topics/orders/messages");
  const { y } = await page.locator("tbody tr").first().boundingBox();
  assert.ok(y < 400, `the first message starts ${y} pixels down`);
  await page.locator("td summary").nth(2).click();
  await judge(page, { wide: "messages", phone: "phone-messages" });
  const search = async (from, at, partition, key) => {
    if (!(await page.getByLabel("From").isVisible())) await page.getByText("More options").click();
    await page.getByLabel("From").selectOption(from);
    await page.getByLabel("Offset or time").fill(at);
    await page.getByLabel("Partition").fill(partition);
    await page.getByLabel("Key", { exact: true }).fill(key);
    await go(page, button(page, "Show"));
  };
  await search("oldest", "", "", "grace-7");
  await shows(page, '"order": 4707', "tbody tr:first-child");
  await search("offset", "5", "1", "");
  await go(page, link(page, "5"));
  await shows(page, "Offset 5 of partition 1");
  await judge(page, { phone: "phone-message", isWhole: true });
  await page.goBack();
  await search("time", "1h", "", "ada-0");
  await shows(page, '"order": 4700', "tbody tr:first-child");
  await search("time", "1h", "", "");
  await go(page, link(page, "Newer"));
  assert.equal(await page.locator("tbody tr").count(), 50);
  await page.getByLabel("Contains text").fill('"ORDER":4711');
  await page.getByText("More options").click();
  await page.getByLabel("Search in").selectOption("values");
  await page.getByLabel("Time limit").selectOption("5");
  await search("oldest", "", "", "");
  assert.match(await page.locator("tbody").innerText(), /^[^{]*\{"order": 4711[^{]*$/);
  await page.goto("/topics/payments/messages");
  await shows(page, /control record.*committed its transaction.*committed/s);
  await judge(page);
}

// The harness has written records of confluent-kafka's serializers, and one with a schema ID that the registry does not have.
async function readDecodedMessages(page) {
  await page.goto("/topics/invoices/messages?from=oldest");
  await shows(page, /"customer": "Zoë".*Avro.*"name": "Alpine Post".*Protobuf.*"stars": 5.*JSON Schema.*00 00 00 00 63 02.*not decoded/s);
  await shows(page, "Cannot use schema ID 99", ".notice");
  await shows(page, "</td><script>alert(2)</script>", "td");
  await page.locator("td summary").nth(3).click();
  await judge(page, { wide: "decoded", isWhole: true });
  await go(page, link(page, "1"));
  await shows(page, "</td><script>alert(2)</script>", "pre");
  assert.equal(await page.locator("main img, main script").count(), 0);
  await page.goto("/topics/invoices/messages/0/3");
  await page.getByText("Raw bytes").click();
  await shows(page, /shop\.Shipment, schema ID 6.*000000 {2}00 00 00 00 06/s);
  await judge(page, { wide: "decoded-message", isWhole: true });
  await page.goto("/topics/__consumer_offsets/messages?q=invoicing&scope=keys");
  await shows(page, /"group": "invoicing".*OffsetCommitKey.*"offset": \d+/, "tr");
  await judge(page, { wide: "internal-topic" });
}

async function emptyATopic(page) {
  await page.goto("/topics/notes");
  await go(page, link(page, "Empty"));
  await judge(page, { wide: "empty-topic" });
  await page.getByLabel("Type the topic name").fill("notes");
  await go(page, button(page, "Delete all records"));
  await shows(page, "All records deleted.");
  await go(page, link(page, "Messages"));
  await shows(page, "No messages found.");
}

async function deleteAGroup(page) {
  await page.goto("/group/delete?id=shipping");
  assert.ok(await button(page, "Delete the group").isDisabled());
  await page.goto("/group?id=invoicing");
  await go(page, link(page, "Delete"));
  await shows(page, "It has offsets in orders.");
  await judge(page, { wide: "delete-group" });
  await go(page, button(page, "Delete the group"));
  await shows(page, "Group deleted.");
  assert.doesNotMatch(tool("groups --list"), /invoicing/);
}

async function lookAtABroker(page) {
  await go(page, link(page, "Broker 2"));
  await shows(page, /% used.*orders0(leader|follower)/s);
  await judge(page, { wide: "broker" });
  await page.getByLabel("Topic contains").fill("pay");
  await go(page, button(page, "Search"));
  assert.equal(await page.locator("#partitions tbody tr").count(), 1);
  await go(page, link(page, "Clients"));
  await shows(page, /^warehouse-1User:ANONYMOUS · 127\.0\.0\.1/, "tr");
  await judge(page, { wide: "clients" });
  await page.goBack();
  await go(page, link(page.locator("main"), "Clients"));
  await shows(page, "The rates cover");
  await judge(page);
  await go(page, link(page, "Configuration"));
  await page.getByLabel("Find in the configuration").fill("console users");
  await go(page, button(page, "Search"));
  await shows(page, /^klamm\.console\.users.*static broker config/, "tr");
  assert.ok((await page.locator("tbody tr").count()) < 5);
  await judge(page);
}

async function configureAndExtend(page) {
  await page.goto("/topics/notes/configs");
  await page.getByLabel(/^Key/).selectOption("retention.ms");
  await page.getByLabel("Value", { exact: true }).fill("1h");
  await go(page, button(page, "Set"));
  await shows(page, "retention.ms from 7d to 1h");
  await judge(page, { wide: "reduce-retention" });
  await go(page, button(page, "Apply and delete records"));
  await shows(page, /^retention\.ms36000001 htopic override6048000007 d\w+/, "tr");
  await judge(page, { wide: "configuration" });
  await go(page, link(page, "Add partitions"));
  await shows(page, "cannot be removed");
  await judge(page);
  await page.getByLabel("Total partitions").fill("4");
  await go(page, button(page, "Add partitions"));
  await shows(page, "Partition 3");
}

async function lookAtGroups(page) {
  const named = start("console-consumer --topic notes", ["--group", `../${MARKUP}`, "--command-property", `client.id=${MARKUP}`]);
  await page.goto("/groups");
  await go(page, link(page, `../${MARKUP}`));
  await shows(page, MARKUP, "td");
  await shows(page, /notes 0, 1, 2, 3/);
  assert.equal(await page.locator("main img, main script").count(), 0);
  await judge(page);
  named.kill();

  await page.goto("/group?id=e-mails");
  await shows(page, /share group.*assignor simple.*Start offset.*mailer-1.*orders 0, 1, 2/s);
  await judge(page, { wide: "share-group", isWhole: true });
  await go(page, link(page, "Configuration"));
  await shows(page, /^share\.auto\.offset\.reset/, "tr");
  await judge(page);
  await page.goto("/group?id=revenue");
  await shows(page, /streams group.*Tasks.*process-1.*0_0, 1_0.*Topology.*revenue-changelog/s);
  await judge(page, { wide: "streams-group", isWhole: true });
  await page.goto("/group?id=shipping");
  await shows(page, /consumer group.*warehouse-1.*orders 0, 1, 2/s);
  await go(page, link(page, "Client metrics"));
  await shows(page, /warehouse-1.*records\.consumed\.rate.*topic=orders.*148\.375/s, "tr");
  await judge(page, { wide: "client-metrics" });
  await page.goto("/group?id=invoicing");
  await shows(page, /growing by/);
  await judge(page, { wide: "group", phone: "phone-group" });
  await go(page, link(page, "Groups"));
  await shows(page, /invoicing.*growing by/, "tr");
  await judge(page, { wide: "groups" });
}

async function setOffsets(page) {
  await page.goto("/group?id=invoicing");
  await go(page, link(page, "Reset offsets"));
  await page.getByLabel("New offset for partition 1").fill("33");
  await page.getByLabel("Partitions without a new offset").selectOption("start");
  await judge(page);
  await go(page, button(page, "Preview"));
  await shows(page, /will skip \d+ records and reprocess \d+ records/);
  await judge(page, { wide: "offsets" });
  await go(page, button(page, "Apply these offsets"));
  await shows(page, "Offsets reset.");
  assert.match(tool("lag --group invoicing"), /orders\s+0\s+0\s.*orders\s+1\s+33\s.*orders\s+2\s+0\s/s);
}

// Another site, here on another port, posts a form, fetches, and frames.
async function comeFromAnotherSite(browser) {
  const trap = `<form method="post" action="${CONSOLE}/new-topic"><input name="name" value="theirs"><button>Go</button></form>`;
  const site = http.createServer((_, response) => response.setHeader("content-type", "text/html").end(trap));
  await new Promise((listening) => site.listen(0, "127.0.0.1", listening));
  for (const host of ["127.0.0.1", "localhost"]) {
    const page = await open(browser, `http://${host}:${site.address().port}`);
    await page.goto("/");
    const post = (url) => fetch(url, { method: "POST", mode: "no-cors", body: new URLSearchParams("name=theirs") }).catch(() => {}).then(() => {});
    await page.evaluate(post, `${CONSOLE}/new-topic`);
    await go(page, button(page, "Go"));
    await shows(page, "comes from another site");
    await page.close();
  }
  site.close();
  assert.doesNotMatch(tool("topics --list"), /theirs/);
}

async function deleteWithALoginAndNoScripts(browser) {
  tool("configs --entity-type users --entity-name alice --alter --add-config SCRAM-SHA-256=[password=secret]");
  const judged = await open(browser, CONSOLE_WITH_LOGIN);
  await judged.goto("/");
  await shows(judged, "Log in");
  await judge(judged);
  await judged.goto(`${CONSOLE}/topics/orders/delete`);
  await judge(judged);
  await judged.close();

  const page = await open(browser, CONSOLE_WITH_LOGIN, { javaScriptEnabled: false });
  await page.goto("/topics/notes/delete");
  await page.getByLabel("User").fill("alice");
  await page.getByLabel("Password").fill("secret");
  await go(page, button(page, "Log in"));
  for (const [typed, said] of [["note", "Nothing was deleted."], ["notes", "Topic deleted."]]) {
    await page.getByLabel("Type the topic name").fill(typed);
    await go(page, button(page, "Delete the topic"));
    await shows(page, said);
  }
  assert.doesNotMatch(tool("topics --list"), /notes/);
  for (const [section, text] of [["Cluster", "3 of 3"], ["Topics", "orders"], ["Groups", "Groups"], ["Changes", "Deleted."]]) {
    await go(page, link(page, section));
    await shows(page, text);
  }
  await go(page, button(page, "Log out alice"));
  await shows(page, "Log in");
}

async function lookAtTheCluster(page) {
  await page.goto("/changes");
  // Asked at another broker, which has told this one.
  await shows(page, /topic notesDeleted\..*klamm-console\/alice/, "tr");
  await shows(page, /retention\.ms = 3600000/, "tr");
  await judge(page, { wide: "changes" });
  await page.goto("/topics");
  await shows(page, /^orders3 × 3[1-9][\d,.]+ KiB[1-9][\d.]*7 d\d+/, "tr");
  await judge(page, { wide: "topics" });
  await go(page, link(page, "orders"));
  await shows(page, "invoicing");
  await judge(page, { wide: "topic" });
  await go(page, link(page, "Cluster"));
  await shows(page, /all replicas are in sync.*Produced [1-9].*active in epoch.*% used.*orders/s);
  await judge(page, { wide: "cluster", isWhole: true });
  await lookAtABroker(page);
  await page.goto("/topics/none");
  await shows(page, "Topic none does not exist.");
  await judge(page);
}

async function healthy(page, browser) {
  const closeShop = openShop();
  await createByKeyboard(page);
  await produceAndFollow(page, browser);
  await findMessages(page);
  await readDecodedMessages(page);
  await emptyATopic(page);
  await configureAndExtend(page);
  await lookAtGroups(page);
  await comeFromAnotherSite(browser);
  await deleteWithALoginAndNoScripts(browser);
  await lookAtTheCluster(page);
  await setOffsets(page);
  await deleteAGroup(page);
  await messages(page);
  await forms(page);
  closeShop();
}

async function troubled(page) {
  await page.goto("/");
  await shows(page, /^Broker 3 is fenced.*visits|^Broker 3 is fenced.*more$/, "tr");
  await shows(page, /^Controller 3not responding/, "tr");
  const height = await page.evaluate(() => document.documentElement.scrollHeight);
  assert.ok(height < 2000, `the cluster page is ${height} pixels long`);
  await judge(page, { wide: "trouble" });
  await go(page, page.getByRole("link", { name: "Broker 3 is fenced" }));
  await shows(page, /^stock0no leader.*Broker 3 is fenced/, "tr");
  await shows(page, /^payments0under min ISR2 of 3, 3 neededBroker 3 is fenced/, "tr");
  await shows(page, /1 to 100 of 1\d\d/);
  await judge(page, { wide: "unhealthy" });
  await page.goto("/brokers/3");
  await shows(page, /fenced.*orders0out of sync.*stock0no leader/s);
  await judge(page);
  await page.goto("/topics/stock/empty");
  await shows(page, "cleanup.policy is compact");
  await page.goto("/topics/stock/messages");
  await shows(page, "has no leader");
  await page.goto("/topics");
  await shows(page, /^orders.*3 × 3[1-9]/, "tr");
  assert.equal(await page.locator("tr", { hasText: /^stock/ }).locator("td").nth(2).innerText(), "–");
  await page.goto("/changes");
  await shows(page, /broker 3Fenced.*the controller/, "tr");
}

// The metadata still has broker 2 as serving, and no controller is left to say otherwise.
async function alone(page) {
  await page.goto("/");
  await shows(page, "has no active controller");
  await shows(page, /^Broker 2not responding/, "tr");
  await shows(page, "1 of 3");
  await judge(page);
  await page.goto("/topics");
  await shows(page, "has no active controller");
}

async function logIn(page, user, path) {
  tool(`configs --entity-type users --entity-name ${user} --alter --add-config SCRAM-SHA-256=[password=secret]`);
  await page.goto(path);
  await page.getByLabel("User").fill(user);
  await page.getByLabel("Password").fill("secret");
  await go(page, button(page, "Log in"));
}

// Bob has the read-only role, and Carol is limited by her ACLs.
async function secured(page) {
  for (const topic of ["orders", "salaries"]) tool(`topics --create --topic ${topic}`);
  tool("acls --add --allow-principal User:carol --operation Read --topic orders --group shipping");
  tool("acls --add --allow-principal User:till --allow-host 10.0.0.7 --operation Write --topic or --resource-pattern-type prefixed");
  tool("acls --add --deny-principal User:* --operation Delete --topic *");
  const quota = (entity, limits) => tool(`configs ${entity} --alter --add-config ${limits}`);
  quota("--entity-type users --entity-default", "producer_byte_rate=10485760,consumer_byte_rate=20971520");
  quota("--entity-type users --entity-name till --entity-type clients --entity-name till-1", "producer_byte_rate=1048576,request_percentage=50");
  quota("--entity-type ips --entity-name 10.0.0.7", "connection_creation_rate=20");

  await logIn(page, "bob", "/acls");
  await shows(page, /^Topicor prefixUser:tillAllowWrite10\.0\.0\.7$/, "tr");
  await judge(page, { wide: "acls" });
  await page.getByLabel("Principal", { exact: true }).fill("carol");
  await page.getByLabel("Applies to resource").fill("orders");
  await go(page, button(page, "Search"));
  assert.equal(await page.locator("tbody tr").count(), 2);
  await go(page, link(page, "Quotas"));
  await shows(page, /^tilltill-1–1 MiB\/s–50 %/, "tr");
  await judge(page, { wide: "quotas" });
  await page.goto("/topics/salaries");
  assert.deepEqual(await page.locator("nav.tabs a").allInnerTexts(), ["Overview", "Messages", "Configuration", "Clients"]);
  await page.goto("/topics/salaries/delete");
  await shows(page, "Your role in the console is read-only.");
  await go(page, button(page, "Log out bob"));

  await logIn(page, "carol", "/topics");
  await shows(page, "orders", "tr");
  assert.equal(await page.locator("tbody tr").count(), 1);
  assert.deepEqual(await page.locator("header nav a").allInnerTexts(), ["Cluster", "Topics", "Groups"]);
  await judge(page, { wide: "limited-user" });
  await page.goto("/topics/salaries/messages");
  await shows(page, "User:carol lacks the Read permission on topic salaries.");
  await judge(page);
}

async function main() {
  const browser = await launch();
  try {
    await { healthy, troubled, alone, secured, administration, keycloak }[process.argv[2]](await open(browser, CONSOLE), browser);
  } finally {
    await browser.close();
  }
}

main().then(
  () => process.exit(0),
  (error) => {
    console.error(error);
    process.exit(1);
  },
);
