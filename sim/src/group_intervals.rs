//! Draws the session timeouts and the heartbeat and assignment intervals of consumer, share and streams groups.

use klamm_io::sim::SimRandom;

/// The timing of a run's groups. The timeouts are short, so that sessions expire within a run.
pub struct GroupIntervals {
    pub session_timeout_ms: u64,
    pub properties: Vec<(String, String)>,
}

impl GroupIntervals {
    /// Chooses between fixed and adaptive intervals. An adaptive heartbeat interval can reach Kafka's default of five
    /// seconds, so it needs a longer session timeout.
    pub fn draw(random: &SimRandom) -> Self {
        let is_adaptive = random.one_in(2);
        let session_timeout_ms = if is_adaptive {
            random.between(7000, 8000)
        } else {
            random.between(1500, 6000)
        };
        let mut properties = Vec::new();
        for group_type in ["consumer", "share", "streams"] {
            let mut set =
                |key: &str, value: u64| properties.push((format!("group.{group_type}.{key}"), value.to_string()));
            set("min.session.timeout.ms", 1000);
            set("session.timeout.ms", session_timeout_ms);
            if !is_adaptive {
                set("min.heartbeat.interval.ms", 100);
                set("heartbeat.interval.ms", 500);
                set("assignment.interval.ms", random.between(0, 1000));
            }
        }
        if is_adaptive && random.one_in(3) {
            let budget = random.between(1, 30).to_string();
            properties.push(("klamm.group.heartbeats.per.second".to_owned(), budget));
        }
        Self {
            session_timeout_ms,
            properties,
        }
    }
}
