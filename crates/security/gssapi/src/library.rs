//! Implements security contexts with the system's Kerberos library.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use klamm_io::gssapi::{CallError, Context, Library};
use klamm_sasl::{ContextError, ContextStep, KerberosLogin, SecurityContext};
use parking_lot::Mutex;

use crate::error::GssapiError;
use crate::failure::{Failure, is_kerberos_token};

/// Fails if the system's Kerberos library cannot be loaded.
pub fn check_library() -> Result<(), GssapiError> {
    load().map(drop)
}

/// Checks that the keytab has a key for this server.
pub(crate) fn check_keytab(server: &KerberosLogin) -> Result<(), GssapiError> {
    load()?.accept(server.principal.as_deref()).map(drop).map_err(|error| {
        let principal = server.principal.as_deref().unwrap_or("any principal");
        let reason = Failure(error).message();
        GssapiError(format!("GSSAPI cannot accept clients as {principal}: {reason}"))
    })
}

/// Creates the server-side context for authenticating one client.
pub fn accept(login: &KerberosLogin) -> Box<dyn SecurityContext> {
    Box::new(LibraryContext::new(login, None))
}

/// Creates a client-side context for authenticating to the server on `host`.
pub fn initiate(login: &KerberosLogin, host: &str) -> Box<dyn SecurityContext> {
    Box::new(LibraryContext::new(login, Some(format!("{}@{host}", login.service))))
}

/// Returns the default realm, or an empty string if none is configured.
pub fn default_realm() -> String {
    let principal = load().ok().and_then(|library| library.qualify_principal("name").ok());
    let realm = principal.and_then(|name| Some(String::from_utf8_lossy(&name).split_once('@')?.1.to_owned()));
    realm.unwrap_or_default()
}

/// One side of an exchange. The context is created with the first token, because that is when the library reads its files.
#[derive(Debug)]
struct LibraryContext {
    principal: Option<String>,
    keytab: Option<String>,
    /// The server to authenticate to, or `None` on the server.
    server: Option<String>,
    context: Option<Context>,
}

impl LibraryContext {
    fn new(login: &KerberosLogin, server: Option<String>) -> Self {
        Self {
            principal: login.principal.clone(),
            keytab: login.keytab.clone(),
            server,
            context: None,
        }
    }

    /// Creates the context, and processes the first token.
    fn start(&self, token: &[u8]) -> Result<(Context, Vec<u8>), ContextError> {
        let library = load().map_err(|error| rejected(&error.0))?;
        match &self.server {
            Some(server) => self.start_client(library, server, token),
            None => self.start_server(library, token),
        }
    }

    fn start_server(&self, library: Library, token: &[u8]) -> Result<(Context, Vec<u8>), ContextError> {
        if !is_kerberos_token(token) {
            return Err(rejected("the client's first token is not a Kerberos 5 token"));
        }
        let context = library.accept(self.principal.as_deref());
        let mut context = context.map_err(|error| Failure(error).to_local_file_error())?;
        let response = context.step(token).map_err(token_error)?;
        Ok((context, response))
    }

    fn start_client(&self, library: Library, server: &str, token: &[u8]) -> Result<(Context, Vec<u8>), ContextError> {
        let ticket_lock = TICKET_LOCKS.lock().entry(server.to_owned()).or_default().clone();
        let Some(_guard) = ticket_lock.try_lock_for(TICKET_LOCK_TIMEOUT) else {
            return Err(ContextError {
                reason: format!("the KDC has not responded yet to a ticket request for {server}"),
                is_transient: true,
            });
        };
        let principal = self.principal.as_deref();
        let context = library.initiate(principal, server);
        let mut context = context.map_err(|error| Failure(error).to_ticket_error(principal, self.keytab.as_deref()))?;
        let first = context.step(token).map_err(|error| {
            let reason = Failure(error).message();
            rejected(&format!("cannot obtain a ticket for {server}: {reason}"))
        })?;
        Ok((context, first))
    }

    fn established_context(&mut self) -> Result<&mut Context, ContextError> {
        let context = self.context.as_mut().filter(|context| context.is_established());
        context.ok_or_else(|| rejected("the security context is not established"))
    }
}

impl SecurityContext for LibraryContext {
    fn step(&mut self, token: &[u8]) -> Result<ContextStep, ContextError> {
        let response = match &mut self.context {
            Some(context) => context.step(token).map_err(token_error)?,
            None => {
                let (context, response) = self.start(token)?;
                self.context = Some(context);
                response
            }
        };
        Ok(ContextStep {
            token: response,
            is_established: self.context.as_ref().is_some_and(Context::is_established),
        })
    }

    fn wrap(&mut self, message: &[u8]) -> Result<Vec<u8>, ContextError> {
        self.established_context()?.wrap(message).map_err(token_error)
    }

    fn unwrap(&mut self, message: &[u8]) -> Result<Vec<u8>, ContextError> {
        self.established_context()?.unwrap(message).map_err(token_error)
    }

    fn initiator(&mut self) -> Result<String, ContextError> {
        let name = self.established_context()?.initiator().map_err(token_error)?;
        String::from_utf8(name).map_err(|_| rejected("the principal's name is not UTF-8"))
    }
}

fn load() -> Result<Library, GssapiError> {
    Library::load().map_err(|reason| {
        GssapiError(format!(
            "SASL mechanism GSSAPI needs the MIT Kerberos library, which cannot be loaded: {reason}. Install the package \
             libgssapi-krb5-2 (Debian, Ubuntu) or krb5-libs (Red Hat)"
        ))
    })
}

fn rejected(reason: &str) -> ContextError {
    ContextError {
        reason: reason.to_owned(),
        is_transient: false,
    }
}

fn token_error(error: CallError) -> ContextError {
    Failure(error).to_token_error()
}

/// One lock per target server, so that only one exchange at a time requests a ticket for that server. An unresponsive key
/// distribution center blocks a thread for 30 seconds, and without the lock, attempts for one server could starve exchanges
/// that already have their tickets.
static TICKET_LOCKS: Mutex<BTreeMap<String, Arc<Mutex<()>>>> = Mutex::new(BTreeMap::new());
const TICKET_LOCK_TIMEOUT: Duration = Duration::from_millis(250);
