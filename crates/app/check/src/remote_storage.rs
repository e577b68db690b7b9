//! Checks the settings of tiered storage, and that the bucket accepts the credentials. It only lists the bucket.

use klamm_config::NodeConfig;
use klamm_io::Io;
use klamm_node::open_storage;

use super::report::{Area, Report};

pub(super) async fn check(io: &Io, config: &NodeConfig, report: &mut Report) {
    match open_storage(io, config) {
        Ok(None) => {}
        Ok(Some(storage)) => {
            if let Err(error) = storage.probe().await {
                let problem = format!(
                    "Cannot access the remote storage {}: {error}",
                    storage.settings().describe()
                );
                report.obstacle(
                    Area::Configuration,
                    problem,
                    "Correct the bucket's name, the endpoint or the credentials.",
                );
            }
        }
        Err(error) => report.obstacle(
            Area::Configuration,
            error,
            "Correct the setting in the node's configuration.",
        ),
    }
    report.finish(Area::Configuration);
}
