//! Sets the environment variables through which the Kerberos library finds its keytab, ticket cache and `krb5.conf`.
//!
//! A multithreaded process cannot safely change its own environment, so the process re-executes itself with the required
//! variables. The program, arguments and process ID stay the same.

use std::collections::BTreeMap;
use std::env;
use std::os::unix::process::CommandExt;
use std::process::Command;

use klamm_io::{Io, ProcessEnvironment};
use klamm_sasl::{KerberosLogin, library_variables};

use crate::error::GssapiError;
use crate::{keytab, library};

/// Checks, as far as possible in advance, that the given Kerberos identities can authenticate. This function may re-execute
/// the program, so call it before locking a file or reading any input.
pub fn prepare(
    environment: &ProcessEnvironment,
    servers: &[&KerberosLogin],
    clients: &[&KerberosLogin],
) -> Result<(), GssapiError> {
    if servers.is_empty() && clients.is_empty() {
        return Ok(());
    }
    library::check_library()?;
    let variables = missing_variables(environment, servers, clients)?;
    if !variables.is_empty() {
        return Err(re_execute(&variables));
    }
    servers.iter().try_for_each(|server| library::check_keytab(server))
}

/// Checks that [`prepare`] would succeed in a new process, without changing this one. Blocks on disk I/O.
pub fn check_for_next_start(
    io: &Io,
    servers: &[&KerberosLogin],
    clients: &[&KerberosLogin],
) -> Result<(), GssapiError> {
    library::check_library()?;
    let variables = missing_variables(&io.environment, servers, clients)?;
    servers
        .iter()
        .try_for_each(|server| match variables.get("KRB5_KTNAME") {
            Some(location) => keytab::check(&*io.disk, location, server.principal.as_deref().unwrap_or_default()),
            None => library::check_keytab(server),
        })
}

/// Returns the variables that the library needs and that do not have the right value yet.
fn missing_variables(
    environment: &ProcessEnvironment,
    servers: &[&KerberosLogin],
    clients: &[&KerberosLogin],
) -> Result<BTreeMap<&'static str, String>, GssapiError> {
    let variables = library_variables(servers.iter().copied(), clients.iter().copied());
    let mut variables = variables.map_err(|error| GssapiError(error.to_string()))?;
    if let Some(path) = environment.system_property("java.security.krb5.conf") {
        variables.insert("KRB5_CONFIG", path.to_owned());
    }
    variables.retain(|name, value| environment.variable(name) != Some(value));
    Ok(variables)
}

/// Re-executes the program with `variables` set. Returns only on failure.
fn re_execute(variables: &BTreeMap<&str, String>) -> GssapiError {
    let error = match env::current_exe() {
        Ok(program) => {
            let mut arguments = env::args_os();
            let mut command = Command::new(program);
            if let Some(name) = arguments.next() {
                command.arg0(name);
            }
            command.args(arguments).envs(variables).exec()
        }
        Err(error) => error,
    };
    let assignments: Vec<String> = variables
        .iter()
        .map(|(name, value)| format!("{name}={value}"))
        .collect();
    GssapiError(format!(
        "GSSAPI needs {} in the environment, and the program cannot be re-executed with it: {error}",
        assignments.join(" ")
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_system_property_selects_krb5_conf() {
        let check = |current: &str, expected: Option<&str>| {
            let environment =
                ProcessEnvironment::new([("KAFKA_OPTS", "-Djava.security.krb5.conf=/a"), ("KRB5_CONFIG", current)]);
            let variables = missing_variables(&environment, &[], &[]).unwrap();
            assert_eq!(variables.get("KRB5_CONFIG").map(String::as_str), expected);
        };
        check("/b", Some("/a"));
        check("/a", None);
    }
}
