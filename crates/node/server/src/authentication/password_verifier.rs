//! Verifies the passwords of HTTP clients against the SCRAM credentials that are stored in the cluster.
//!
//! Attempts are rate-limited by address and user before the password is checked, so an attacker cannot guess faster by
//! abandoning requests early.

use std::hash::{DefaultHasher, Hash, Hasher};
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use klamm_io::{Io, Monotonic, time};
use klamm_quorum::MetadataCache;
use klamm_sasl::{ScramCredential, ScramMechanism};
use parking_lot::Mutex;
use subtle::ConstantTimeEq;
use tokio::sync::Semaphore;

/// The password checks of the console or the schema registry.
pub struct PasswordVerifier {
    io: Io,
    metadata: MetadataCache,
    /// The earliest time at which the next attempt is allowed, for each hash bucket of client address and user name.
    next_attempts: Mutex<Vec<Monotonic>>,
    /// A single permit, so that hashing passwords never occupies all compute threads.
    hashing: Arc<Semaphore>,
}

/// One SCRAM credential of a user.
pub struct StoredPassword {
    mechanism: ScramMechanism,
    /// The mechanism's code and the user, which identify the credential in the metadata.
    key: (i8, String),
    credential: ScramCredential,
}

impl PasswordVerifier {
    pub fn new(io: &Io, metadata: MetadataCache) -> Self {
        Self {
            io: io.clone(),
            metadata,
            next_attempts: Mutex::new(vec![Monotonic::default(); RATE_LIMIT_BUCKETS]),
            hashing: Arc::new(Semaphore::new(1)),
        }
    }

    /// Waits until the next attempt is allowed, and returns that time. Returns `None` if too many attempts are waiting.
    pub async fn throttle_attempt(&self, address: IpAddr, user: &str) -> Option<Monotonic> {
        let mut hasher = DefaultHasher::new();
        (address, user).hash(&mut hasher);
        let now = self.io.clock.monotonic();
        let wait = {
            let next = &mut self.next_attempts.lock()[hasher.finish() as usize % RATE_LIMIT_BUCKETS];
            let wait = next.since(now);
            if wait > ATTEMPT_WAIT_MAX {
                return None;
            }
            *next = now.plus(wait + ATTEMPT_INTERVAL);
            wait
        };
        time::sleep(wait).await;
        Some(self.io.clock.monotonic())
    }

    pub fn passwords_of(&self, user: &str) -> Vec<StoredPassword> {
        let published = self.metadata.load();
        let stored = |mechanism: ScramMechanism| {
            let key = (mechanism as i8, user.to_owned());
            let credential = published.image.scram.get(&key)?.clone();
            Some(StoredPassword {
                mechanism,
                key,
                credential,
            })
        };
        ScramMechanism::ALL.into_iter().filter_map(stored).collect()
    }

    /// Returns the candidate that was derived from `password`, if any.
    pub async fn find_match(&self, candidates: Vec<StoredPassword>, password: String) -> Option<StoredPassword> {
        let permit = self.hashing.clone().acquire_owned().await;
        let find = move || {
            let _permit = permit;
            candidates.into_iter().find(|stored| stored.matches(&password))
        };
        self.io.disk_threads.compute(find).await
    }

    /// Returns whether a password has been neither changed nor removed.
    pub fn is_current(&self, password: &StoredPassword) -> bool {
        self.metadata.load().image.scram.get(&password.key) == Some(&password.credential)
    }

    /// Waits for a fixed interval from the start of a failed attempt, so that its timing does not reveal which users exist.
    pub async fn delay_failure(&self, attempted_at: Monotonic) {
        time::sleep_until(&*self.io.clock, attempted_at.plus(ATTEMPT_INTERVAL)).await;
    }
}

impl StoredPassword {
    fn matches(&self, password: &str) -> bool {
        let stored = &self.credential;
        let salted = self.mechanism.salt_password(password, &stored.salt, stored.iterations);
        let computed = self.mechanism.credential(Vec::new(), &salted, stored.iterations);
        computed.stored_key.ct_eq(&stored.stored_key).into()
    }
}

const RATE_LIMIT_BUCKETS: usize = 1024;
const ATTEMPT_INTERVAL: Duration = Duration::from_millis(500);
const ATTEMPT_WAIT_MAX: Duration = Duration::from_secs(3);
