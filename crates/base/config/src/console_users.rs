//! The lists of console users, and the role that they give a user.
//!
//! A list admits its users by only one [`LoginMethod`], because the names of the identity provider and the SCRAM users are
//! managed separately.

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

    pub(crate) fn has_single_sign_on_users(&self) -> bool {
        self.single_sign_on_users().next().is_some()
    }

    /// Returns whether a password list has the user's own name, rather than `*`.
    pub fn names_password_user(&self, user: &str) -> bool {
        self.password_users().any(|listed| listed == user)
    }

    /// Returns the role of an authenticated user, or `None` if no list admits the user by this method.
    pub fn role_of(&self, user: &str, method: LoginMethod) -> Option<ConsoleRole> {
        match method {
            LoginMethod::Password => self.password_role(user),
            LoginMethod::SingleSignOn => self.single_sign_on_role(user),
        }
    }

    fn single_sign_on_role(&self, user: &str) -> Option<ConsoleRole> {
        let is_named = self.single_sign_on_users().any(|listed| listed == user);
        let entry = if is_named { user } else { ANY_USER };
        self.single_sign_on_users().find(|listed| *listed == entry)?;
        Some(ConsoleRole {
            is_read_only: contains(&self.single_sign_on_read_only, entry),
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

/// Returns the errors of the lists for single sign-on, including the settings that grant more than those lists suggest.
pub(crate) fn errors(config: &NodeConfig) -> Vec<ConfigError> {
    let prefix = config.get(keys::KLAMM_CONSOLE_OIDC_USER_PREFIX).unwrap_or_default();
    let lists = [keys::KLAMM_CONSOLE_OIDC_USERS, keys::KLAMM_CONSOLE_OIDC_READ_ONLY_USERS];
    let mut messages = Vec::from_iter(
        lists
            .iter()
            .filter_map(|key| describe_invalid_entry(config, *key, &prefix)),
    );
    if !config.console_listeners().is_empty() {
        messages.extend(
            lists
                .iter()
                .filter_map(|key| describe_unsafe_wildcard(config, *key, &prefix)),
        );
        messages.extend(describe_password_logins(config, &prefix));
    }
    messages.into_iter().map(ConfigError::new).collect()
}

/// Returns the warnings about single sign-on that has no effect, and about list entries that probably match no account.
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
    describe_patterns(config)
}

fn describe_invalid_entry(config: &NodeConfig, key: Key<Vec<String>>, prefix: &str) -> Option<String> {
    let users = config.get(key);
    let name = key.name();
    if users.iter().any(|user| user.starts_with("User:")) {
        return Some(format!(
            "{name} accepts only user names, such as alice,bob. Remove the User: prefix."
        ));
    }
    let user = users
        .iter()
        .find(|user| *user != ANY_USER && !user.starts_with(prefix))?;
    Some(format!(
        "{user} in {name} can match no account, because klamm.console.oidc.user.prefix is {prefix}. Write {prefix}{user}."
    ))
}

/// Reports the settings with which `*` gives an unknown account the rights of another principal, or all rights.
fn describe_unsafe_wildcard(config: &NodeConfig, key: Key<Vec<String>>, prefix: &str) -> Option<String> {
    if !contains(&config.get(key), ANY_USER) {
        return None;
    }
    let allows_everyone = config.properties().get("allow.everyone.if.no.acl.found");
    let problem = if config.get(keys::AUTHORIZER_CLASS_NAME).is_empty() {
        "needs an authorizer, because every account of the identity provider could otherwise read every topic. Set \
         authorizer.class.name"
    } else if allows_everyone.is_some_and(|value| value.trim().eq_ignore_ascii_case("true")) {
        "lets every account of the identity provider use every resource that has no ACL. Remove \
         allow.everyone.if.no.acl.found"
    } else if prefix.is_empty() {
        "needs a prefix, because an account with the name of a super user or an application would get its rights. Set \
         klamm.console.oidc.user.prefix and use the prefixed names in the lists and ACLs"
    } else {
        return None;
    };
    Some(format!("* in {} {problem}, or list the users by name.", key.name()))
}

/// Reports the users of single sign-on who could also log in with a password, to which no ACLs would apply. Every name with
/// the prefix belongs to the identity provider.
fn describe_password_logins(config: &NodeConfig, prefix: &str) -> Option<String> {
    let users = ConsoleUsers::new(config);
    if !users.has_single_sign_on_users() || config.get(keys::KLAMM_CONSOLE_OIDC_REQUIRED) {
        return None;
    }
    let is_account = |user: &str| {
        let has_prefix = !prefix.is_empty() && user.starts_with(prefix);
        has_prefix || users.single_sign_on_users().any(|listed| listed == user)
    };
    let mut exposed: Vec<&str> = users
        .password_users()
        .map(String::as_str)
        .filter(|user| *user != ANY_USER && is_account(user) && !contains(&users.limited_by_acls, user))
        .collect();
    exposed.sort_unstable();
    exposed.dedup();
    (!exposed.is_empty()).then(|| {
        format!(
            "The single sign-on users {} could also log in to the console with a SCRAM password, which bypasses the identity \
             provider and their ACLs. Remove them from klamm.console.users and klamm.console.read.only.users, and list them \
             only in klamm.console.oidc.users or klamm.console.oidc.read.only.users.",
            exposed.join(", ")
        )
    })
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
            ("users=alice", "admits only the users in klamm.console.oidc.users"),
            ("acl.users=*", "admits only the users in klamm.console.oidc.users"),
            ("users=alice oidc.users=alice", "users alice could also log in"),
            ("acl.users=alice oidc.users=alice", ""),
            ("users=alice oidc.users=alice oidc.required=true", ""),
            (
                "users=sso-alice oidc.read.only.users=sso-bob oidc.user.prefix=sso-",
                "users sso-alice could also log in",
            ),
            (
                "oidc.users=* oidc.read.only.users=alice oidc.user.prefix=sso-",
                "Write sso-alice.",
            ),
            ("oidc.users=*", "Set klamm.console.oidc.user.prefix"),
            ("oidc.read.only.users=* oidc.user.claim=sub", "needs a prefix"),
            ("oidc.users=* oidc.user.prefix=sso-", ""),
            (
                "oidc.users=* oidc.user.prefix=sso- \nallow.everyone.if.no.acl.found=true",
                "Remove allow.everyone.if.no.acl.found",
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
    fn each_list_admits_only_its_own_login_method() {
        use LoginMethod::{Password, SingleSignOn};
        check(["alice", "bob", "carol", "", ""], SingleSignOn, ["none"; 4]);
        check(
            ["alice", "bob", "*", "dave", ""],
            SingleSignOn,
            ["none", "none", "none", "acls"],
        );
        check(["alice", "", "", "*", "bob"], Password, ["all", "none", "none", "none"]);
    }
}
