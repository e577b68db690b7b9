//! Checks that Argo CD's label tracking deletes no claim and no running pod.
//!
//! The rules are those of `GetManagedLiveObjs`, `isStatefulSetChild` and `pruneObject` in gitops-engine, and of
//! `shouldBeDeleted` in Argo CD.

use anyhow::{Result, ensure};
use serde_json::{Value, json};

use super::chart::{expect_no_restart, orphan_pods};
use super::control_plane::{ControlPlane, items, text};
use super::expect_failure;
use super::helm::sync;
use super::namespace::Namespace;

/// The claims of an earlier chart must survive a volume expansion, and all claims the deletion of the application.
pub(super) fn run(plane: &ControlPlane) -> Result<()> {
    const VALUES: &str = concat!(
        "--set controllers.dedicated=true,controllers.replicas=1,",
        r"brokers.podAnnotations.argocd\.argoproj\.io/sync-options=Validate=false"
    );
    let namespace = &mut Namespace::create(plane, "pruning")?;
    let unprotected = format!("{VALUES},jobs.protectClaims=false");
    sync(namespace, &unprotected)?;
    orphan_pods(namespace, "klamm-broker")?;
    expect_deletions(namespace, CLAIMS, "Prune=false", 3)?;
    sync(namespace, &unprotected)?;

    let expanded = format!("{VALUES},brokers.persistence.size=40Gi");
    expect_failure(sync(namespace, &expanded), "updates to statefulset spec")?;
    orphan_pods(namespace, "klamm-broker")?;
    expect_deletions(namespace, CLAIMS, "Prune=false", 0)?;
    expect_deletions(namespace, "pods", "Prune=false", 0)?;
    sync(namespace, &format!("{expanded},brokers.replicas=4"))?;
    expect_no_restart(namespace)?;

    for name in ["klamm-broker", "klamm-controller"] {
        orphan_pods(namespace, name)?;
    }
    expect_deletions(namespace, CLAIMS, "Delete=false", 0)?;
    expect_deletions(namespace, "pods", "Delete=false", 5)?;
    expect_least_privilege(plane)
}

/// Counts the objects that Argo CD would delete: they have the application's label, no owner, and not the sync option `option`.
fn expect_deletions(namespace: &Namespace<'_>, resource: &str, option: &str, expected: usize) -> Result<()> {
    let plane = namespace.plane;
    let sets = plane.get("/apis/apps/v1/namespaces/pruning/statefulsets")?;
    let is_deleted = |metadata: &&Value| {
        let prefix = |set: &Value| format!("data-{}-", text(&set["metadata"]["name"]));
        let has_inferred_owner = items(&sets["items"]).any(|set| text(&metadata["name"]).starts_with(&prefix(set)));
        let mut options = text(&metadata["annotations"]["argocd.argoproj.io/sync-options"]).split(',');
        metadata["ownerReferences"].is_null() && !has_inferred_owner && !options.any(|found| found.trim() == option)
    };
    let tracked = plane.get(&namespace.path(&format!("{resource}?labelSelector=app.kubernetes.io/instance=klamm")))?;
    let deleted: Vec<&str> = items(&tracked["items"])
        .map(|object| &object["metadata"])
        .filter(is_deleted)
        .map(|metadata| text(&metadata["name"]))
        .collect();
    ensure!(
        deleted.len() == expected,
        "Argo CD would delete {deleted:?} for lack of {option}; expected {expected} {resource}"
    );
    Ok(())
}

fn expect_least_privilege(plane: &ControlPlane) -> Result<()> {
    for (account, verb, claim, is_allowed) in [
        ("klamm-claims", "patch", "data-klamm-broker-0", true),
        ("klamm-claims", "delete", "data-klamm-broker-0", false),
        ("klamm-claims", "patch", "data-other-0", false),
        ("klamm", "patch", "data-klamm-broker-0", false),
    ] {
        let request = json!({"spec": {
            "user": format!("system:serviceaccount:pruning:{account}"),
            "resourceAttributes": {"namespace": "pruning", "verb": verb, "resource": CLAIMS, "name": claim},
        }});
        let review = plane.create("/apis/authorization.k8s.io/v1/subjectaccessreviews", &request)?;
        ensure!(review["status"]["allowed"] == is_allowed, "{review}");
    }
    Ok(())
}

const CLAIMS: &str = "persistentvolumeclaims";
