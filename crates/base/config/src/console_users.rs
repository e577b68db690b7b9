//! The lists of console users, and the role that they give a user.
//!
//! A list admits its users by only one [`LoginMethod`], because the names of the identity provider and the SCRAM users are
//! managed separately. The exception is a configuration without a list for single sign-on, as in release 0.4.0, in which the
//! password lists admit both methods.

use crate::error::ConfigError;
use crate::node::NodeConfig;
use crate::{Key, keys};

#[derive(Clone, Debug)]
pub struct ConsoleUsers {
    administrators: Vec<String>,
    /// `*` admits no user, but applies to those whom `*` in `limited_by_acls` admits.
    read_only: Vec<String>,
    limited_by_acls: Vec<String>,
    single_sign_on: Vec<String>,
    single_sign_on_read_only: Vec<String>,
    has_authorizer: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LoginMethod {
    Password,
    SingleSignOn,
}

/// The limits of a console user. A user in several lists has the limits of all of them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ConsoleRole {
    pub is_read_only: bool,
    pub is_limited_by_acls: bool,
}

impl ConsoleUsers {
    pub fn new(config: &NodeConfig) -> Self {
        Self {
            administrators: config.get(keys::KLAMM_CONSOLE_USERS),
            read_only: config.get(keys::KLAMM_CONSOLE_READ_ONLY_USERS),
            limited_by_acls: config.get(keys::KLAMM_CONSOLE_ACL_USERS),
            single_sign_on: config.get(keys::KLAMM_CONSOLE_OIDC_USERS),
            single_sign_on_read_only: config.get(keys::KLAMM_CONSOLE_OIDC_READ_ONLY_USERS),
            has_authorizer: !config.get(keys::AUTHORIZER_CLASS_NAME).is_empty(),
        }
    }

    /// Returns whether no list has a user, in which case the console has no login.
    pub fn is_empty(&self) -> bool {
        !self.has_password_users() && !self.has_single_sign_on_users()
    }

    pub fn has_password_users(&self) -> bool {
        self.password_users().next().is_some()
    }

    /// Returns whether single sign-on has its own lists.
    pub fn has_single_sign_on_users(&self) -> bool {
        self.single_sign_on_users().next().is_some()
    }

    /// Returns whether a password list has the user's own name, rather than `*`.
    pub fn names_password_user(&self, user: &str) -> bool {
        self.password_users().any(|listed| listed == user)
    }

    /// Returns the role of an authenticated user, or `None` if no list admits the user by this method.
    pub fn role_of(&self, user: &str, method: LoginMethod) -> Option<ConsoleRole> {
        let is_read_only = match method {
            LoginMethod::Password => return self.password_role(user),
            LoginMethod::SingleSignOn if self.has_single_sign_on_users() => {
                let is_named = self.single_sign_on_users().any(|listed| listed == user);
                let entry = if is_named { user } else { ANY_USER };
                self.single_sign_on_users().find(|listed| *listed == entry)?;
                contains(&self.single_sign_on_read_only, entry)
            }
            LoginMethod::SingleSignOn => self.password_role(user)?.is_read_only,
        };
        Some(ConsoleRole {
            is_read_only,
            is_limited_by_acls: self.has_authorizer,
        })
    }

    fn password_role(&self, user: &str) -> Option<ConsoleRole> {
        let is_named = self.names_password_user(user);
        let entry = if is_named { user } else { ANY_USER };
        let is_limited_by_acls = contains(&self.limited_by_acls, entry);
        (is_named || is_limited_by_acls).then(|| ConsoleRole {
            is_read_only: contains(&self.read_only, entry),
            is_limited_by_acls,
        })
    }

    fn password_users(&self) -> impl Iterator<Item = &String> {
        self.administrators
            .iter()
            .chain(&self.read_only)
            .chain(&self.limited_by_acls)
    }

    fn single_sign_on_users(&self) -> impl Iterator<Item = &String> {
        self.single_sign_on.iter().chain(&self.single_sign_on_read_only)
    }
}

/// Returns an error if a list for single sign-on is invalid.
pub(crate) fn error(config: &NodeConfig) -> Option<ConfigError> {
    let has_authorizer = !config.get(keys::AUTHORIZER_CLASS_NAME).is_empty();
    let prefix = config.get(keys::KLAMM_CONSOLE_OIDC_USER_PREFIX).unwrap_or_default();
    let check = |key: Key<Vec<String>>| {
        let users = config.get(key);
        let name = key.name();
        if users.iter().any(|user| user.starts_with("User:")) {
            Some(format!(
                "{name} accepts only user names, such as alice,bob. Remove the User: prefix."
            ))
        } else if contains(&users, ANY_USER) && !has_authorizer && !config.console_listeners().is_empty() {
            Some(format!(
                "* in {name} needs an authorizer, because every account of the identity provider could otherwise read every \
                 topic. Set authorizer.class.name, or list the users by name."
            ))
        } else {
            let user = users
                .iter()
                .find(|user| *user != ANY_USER && !user.starts_with(&prefix))?;
            Some(format!(
                "{user} in {name} can match no account, because klamm.console.oidc.user.prefix is {prefix}. Write {prefix}{user}."
            ))
        }
    };
    check(keys::KLAMM_CONSOLE_OIDC_USERS)
        .or_else(|| check(keys::KLAMM_CONSOLE_OIDC_READ_ONLY_USERS))
        .map(ConfigError::new)
}

/// Returns the warnings about single sign-on that has no effect or grants more than its user lists suggest.
pub(crate) fn warnings(config: &NodeConfig) -> Vec<String> {
    let issuer = config.get(keys::KLAMM_CONSOLE_OIDC_ISSUER);
    if issuer.is_none_or(|issuer| issuer.is_empty()) || !config.is_broker() {
        return Vec::new();
    }
    if config.console_listeners().is_empty() {
        return vec![
            "Single sign-on is neither used nor checked, because there is no console. Set klamm.console.listeners."
                .to_owned(),
        ];
    }
    let users = ConsoleUsers::new(config);
    let prefix = config.get(keys::KLAMM_CONSOLE_OIDC_USER_PREFIX).unwrap_or_default();
    let passwords = describe_password_logins(config, &users, &prefix);
    passwords
        .into_iter()
        .chain(describe_wildcard(config, &users, &prefix))
        .chain(describe_patterns(config))
        .collect()
}

/// Reports the users of single sign-on who can also log in with a password, to which no ACLs would apply.
fn describe_password_logins(config: &NodeConfig, users: &ConsoleUsers, prefix: &str) -> Option<String> {
    let is_account = |user: &str| {
        let is_listed = users.single_sign_on_users().any(|listed| listed == user);
        user.starts_with(prefix) && (is_listed || !prefix.is_empty() || !users.has_single_sign_on_users())
    };
    let mut exposed: Vec<&str> = users
        .password_users()
        .map(String::as_str)
        .filter(|user| *user != ANY_USER && is_account(user) && !contains(&users.limited_by_acls, user))
        .collect();
    exposed.sort_unstable();
    exposed.dedup();
    (!exposed.is_empty() && !config.get(keys::KLAMM_CONSOLE_OIDC_REQUIRED)).then(|| {
        format!(
            "The single sign-on users {} can also log in to the console with a SCRAM password, which bypasses the identity \
             provider and their ACLs. Move the users of single sign-on from klamm.console.users, klamm.console.acl.users and \
             klamm.console.read.only.users to klamm.console.oidc.users and klamm.console.oidc.read.only.users.",
            exposed.join(", ")
        )
    })
}

/// Reports the settings with which `*` gives an unknown account the rights of another principal, or all rights.
fn describe_wildcard(config: &NodeConfig, users: &ConsoleUsers, prefix: &str) -> Option<String> {
    let allows_everyone = config.properties().get("allow.everyone.if.no.acl.found");
    let claim = config.get(keys::KLAMM_CONSOLE_OIDC_USER_CLAIM);
    let danger = if !users.single_sign_on_users().any(|listed| listed == ANY_USER) {
        return None;
    } else if allows_everyone.is_some_and(|value| value.trim().eq_ignore_ascii_case("true")) {
        "allow.everyone.if.no.acl.found lets each of them use every resource without ACLs. List the users by name."
    } else if prefix.is_empty() && !["email", "oid", "sub"].contains(&claim.as_str()) {
        "one with the name of a super user or an application gets its rights. Set klamm.console.oidc.user.prefix."
    } else {
        return None;
    };
    Some(format!(
        "* admits every account of the identity provider to the console, and {danger}"
    ))
}

/// Reports the entries that look like a pattern or like several names. An account may have such a name, so they are no errors.
fn describe_patterns(config: &NodeConfig) -> Vec<String> {
    let mut warnings = Vec::new();
    for key in [
        keys::KLAMM_CONSOLE_OIDC_USERS,
        keys::KLAMM_CONSOLE_OIDC_READ_ONLY_USERS,
        keys::KLAMM_CONSOLE_USERS,
        keys::KLAMM_CONSOLE_READ_ONLY_USERS,
        keys::KLAMM_CONSOLE_ACL_USERS,
    ] {
        let name = key.name();
        let users = config.get(key);
        let suspicious = users
            .iter()
            .filter(|user| *user != ANY_USER && user.contains(['*', ';']));
        warnings.extend(suspicious.map(|user| {
            format!(
                "{user} in {name} matches only an account with exactly that name. The list has no patterns, so name each \
                 user, and separate them with commas."
            )
        }));
    }
    warnings
}

fn contains(list: &[String], entry: &str) -> bool {
    list.iter().any(|listed| listed == entry)
}

/// The entry that stands for every user whom no list of the same login method names.
const ANY_USER: &str = "*";

#[cfg(test)]
mod tests {
    use super::*;

    /// Asserts the roles of four users. `lists` has the password lists and then the lists for single sign-on.
    #[track_caller]
    fn check(lists: [&str; 5], method: LoginMethod, expected: [&str; 4]) {
        let [
            administrators,
            read_only,
            limited_by_acls,
            single_sign_on,
            single_sign_on_read_only,
        ] = lists.map(|list| list.split_terminator(',').map(str::to_owned).collect());
        let users = ConsoleUsers {
            administrators,
            read_only,
            limited_by_acls,
            single_sign_on,
            single_sign_on_read_only,
            has_authorizer: true,
        };
        let describe = |role: ConsoleRole| match (role.is_read_only, role.is_limited_by_acls) {
            (false, false) => "all",
            (true, false) => "read",
            (false, true) => "acls",
            (true, true) => "read acls",
        };
        let actual = ["alice", "bob", "carol", "dave"].map(|user| users.role_of(user, method).map_or("none", describe));
        assert_eq!(actual, expected);
    }

    #[test]
    fn lists_that_grant_too_much_or_match_no_account_are_reported() {
        let base = "process.roles=broker\nnode.id=1\ncontroller.quorum.bootstrap.servers=localhost:9093\n\
                    controller.listener.names=CONTROLLER\nklamm.console.listeners=127.0.0.1:8080\n\
                    authorizer.class.name=org.apache.kafka.metadata.authorizer.StandardAuthorizer\n\
                    klamm.console.url=http://localhost:8080\nklamm.console.oidc.issuer=http://localhost:1\n\
                    klamm.console.oidc.client.id=c\nklamm.console.oidc.user.claim=preferred_username\n";
        for (settings, expected) in [
            ("users=admin oidc.users=alice", ""),
            ("users=alice oidc.users=alice", "users alice can also log in"),
            (
                "users=sso-alice oidc.read.only.users=sso-bob oidc.user.prefix=sso-",
                "users sso-alice can also log in",
            ),
            (
                "oidc.users=* oidc.read.only.users=alice oidc.user.prefix=sso-",
                "Write sso-alice.",
            ),
            ("oidc.users=*", "Set klamm.console.oidc.user.prefix."),
            ("oidc.users=* oidc.user.prefix=sso-", ""),
            (
                "oidc.users=* oidc.user.prefix=sso- \nallow.everyone.if.no.acl.found=true",
                "List the users by name.",
            ),
            ("oidc.users=alice listeners=", "there is no console"),
        ] {
            let lines = format!("klamm.console.{settings}")
                .replace(" \n", "\n")
                .replace(' ', "\nklamm.console.");
            let properties = crate::Properties::parse(format!("{base}{lines}").as_bytes()).unwrap();
            let report = match NodeConfig::from_properties(&properties, &[]) {
                Ok(config) => warnings(&config).join(" "),
                Err(error) => error.to_string(),
            };
            assert!(
                report.contains(expected) && report.is_empty() == expected.is_empty(),
                "{settings}: {report}"
            );
        }
    }

    #[test]
    fn a_wildcard_applies_only_to_unlisted_users() {
        use LoginMethod::{Password, SingleSignOn};
        check(
            ["alice", "bob,*", "carol,*", "", ""],
            Password,
            ["all", "read", "acls", "read acls"],
        );
        check(["alice", "*", "", "", ""], Password, ["all", "none", "none", "none"]);
        check(
            ["", "", "", "alice,bob", "bob,*"],
            SingleSignOn,
            ["acls", "read acls", "read acls", "read acls"],
        );
        check(
            ["", "", "", "*", "bob"],
            SingleSignOn,
            ["acls", "read acls", "acls", "acls"],
        );
    }

    #[test]
    fn the_password_lists_admit_single_sign_on_only_if_it_has_no_list() {
        use LoginMethod::{Password, SingleSignOn};
        check(
            ["alice", "bob", "carol", "", ""],
            SingleSignOn,
            ["acls", "read acls", "acls", "none"],
        );
        check(
            ["alice", "bob", "*", "dave", ""],
            SingleSignOn,
            ["none", "none", "none", "acls"],
        );
        check(["alice", "", "", "*", "bob"], Password, ["all", "none", "none", "none"]);
    }
}
