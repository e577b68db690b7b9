//! What the logins of one listener by GSSAPI go by: the tokens of clients are judged by a library that reads files.
//!
//! It does so on disk threads, where strangers must not crowd out what the disks are there for: only a few of their tokens are
//! judged at a time, and the others wait as long as a login may take.

use std::sync::Arc;

use klamm_config::keys;
use klamm_io::Io;
use klamm_sasl::{ContextError, KerberosLogin, KerberosStep, LocalNames, ServerExchange};
use tokio::sync::Semaphore;

#[derive(Clone, Debug)]
pub(crate) struct KerberosLogins {
    io: Io,
    login: Arc<KerberosLogin>,
    names: Arc<LocalNames>,
    own_realm: Arc<str>,
    room: Arc<Semaphore>,
}

impl KerberosLogins {
    pub(crate) fn new(io: &Io, (login, names): (KerberosLogin, LocalNames)) -> Self {
        Self {
            io: io.clone(),
            login: Arc::new(login),
            names: Arc::new(names),
            own_realm: klamm_gssapi::own_realm().into(),
            room: Arc::new(Semaphore::new(JUDGED_AT_A_TIME)),
        }
    }

    /// Takes a client's next token.
    pub(crate) async fn judge(
        &self,
        mut exchange: ServerExchange,
        token: Vec<u8>,
    ) -> (ServerExchange, Result<KerberosStep, ContextError>) {
        let room = self.room.clone().acquire_owned().await;
        let login = self.login.clone();
        let judge = move || {
            // A client that leaves meanwhile makes no room for another before the work is done.
            let _room = room;
            let step = exchange.take_kerberos(&token, || klamm_gssapi::accept(&login));
            (exchange, step)
        };
        self.io.disk_threads.run(judge).await
    }

    /// What a principal is called here. The error says why it is nobody.
    pub(crate) fn user(&self, principal: &str) -> Result<String, String> {
        self.names
            .of(principal, &self.own_realm)
            .map_err(|reason| match &*self.own_realm {
                "" => format!(
                    "{reason}; see {RULES}, whose DEFAULT fits no principal, for krb5.conf names no default_realm"
                ),
                realm => format!("{reason}; see {RULES}, whose DEFAULT is for the realm {realm}"),
            })
    }
}

const JUDGED_AT_A_TIME: usize = 2;
const RULES: &str = keys::SASL_KERBEROS_PRINCIPAL_TO_LOCAL_RULES.name();
