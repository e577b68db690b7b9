//! `kafka-delegation-tokens`: creates, renews, expires and describes delegation tokens (KIP-48).
//!
//! `--describe` without owners shows all tokens that the user may see, as Kafka's help text states. Kafka's own tool
//! sends an empty owner list in that case and shows none.

use std::io::{self, Write};

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use klamm_client::{Admin, ClientError, Target};
use klamm_protocol::messages::create_delegation_token_request::CreatableRenewers;
use klamm_protocol::messages::describe_delegation_token_request::DescribeDelegationTokenOwner;
use klamm_protocol::messages::describe_delegation_token_response::{
    DescribedDelegationToken, DescribedDelegationTokenRenewer,
};
use klamm_protocol::messages::{
    CreateDelegationTokenRequest, CreateDelegationTokenResponse, DescribeDelegationTokenRequest,
    DescribeDelegationTokenResponse, ExpireDelegationTokenRequest, ExpireDelegationTokenResponse,
    RenewDelegationTokenRequest, RenewDelegationTokenResponse,
};
use klamm_types::ErrorCode;
use serde_json::{Value, json};

use crate::admin;
use crate::failure::{Failure, Outcome, failure};
use crate::java;
use crate::json_output::{self, JSON};
use crate::options::{Opt, Options, flag, optional_long, optional_text, text};
use crate::terminal::Terminal;

pub(crate) const OPTIONS: &[Opt] = &[
    text("bootstrap-server", "", "REQUIRED: The brokers to connect to."),
    text(
        "command-config",
        "",
        "REQUIRED: A properties file for the admin client. Token operations require SASL or TLS client authentication.",
    ),
    flag(
        "create",
        "Create a token. Use --renewer-principal to specify its renewers.",
    ),
    flag("renew", "Renew a token for --renew-time-period."),
    flag("expire", "Expire a token after --expiry-time-period."),
    flag(
        "describe",
        "Describe the tokens of the --owner-principal principals, or all tokens that the user is authorized to describe.",
    ),
    optional_text("owner-principal", "The token's owner, as principalType:name."),
    optional_text(
        "renewer-principal",
        "A principal that may renew the token, as principalType:name.",
    ),
    optional_long(
        "max-life-time-period",
        "The token's maximum lifetime in milliseconds, including renewals. -1 uses the broker's \
         delegation.token.max.lifetime.ms.",
    ),
    optional_long(
        "renew-time-period",
        "The renewal period in milliseconds. -1 uses the broker's delegation.token.expiry.time.ms.",
    ),
    optional_long(
        "expiry-time-period",
        "The time until expiry in milliseconds. -1 expires the token immediately.",
    ),
    optional_text("hmac", "The token's HMAC, as printed by --create."),
    JSON,
];

const ACTIONS: [&str; 4] = ["create", "renew", "expire", "describe"];

/// A principal's type and name, as in `User:alice`.
type Principal = (String, String);

pub(crate) async fn run(args: &[String], terminal: &mut Terminal<'_>) -> Outcome {
    let options = Options::parse(OPTIONS, args)?;
    options.handle_help_and_version(
        "This tool helps to create, renew, expire, or describe delegation tokens.",
        terminal,
    )?;
    check(
        &options,
        terminal.target.as_ref().is_some_and(|target| target.profile.is_some()),
    )?;
    json_output::is_requested(&options, &["describe"])?;
    let admin = admin::from_options(&options, terminal)?;
    let outcome = if options.has("create") {
        create(&admin, &options, terminal).await
    } else if options.has("renew") {
        renew(&admin, &options, terminal).await
    } else if options.has("expire") {
        expire(&admin, &options, terminal).await
    } else {
        describe(&admin, &options, terminal).await
    };
    // Like Kafka's tool, include the name of the Java exception in the error message.
    outcome.map_err(|failure| match failure {
        Failure::Client(error) => Failure::message(java::format_exception(&error)),
        other => other,
    })
}

fn check(options: &Options, has_profile: bool) -> Outcome {
    if options.count(&ACTIONS) != 1 {
        let message = "Command must include exactly one action: --create, --renew, --expire or --describe";
        return Err(Failure::usage(message));
    }
    if !has_profile {
        options.require(&["bootstrap-server", "command-config"])?;
    }
    for (action, required, others) in [
        (
            "create",
            ["max-life-time-period"].as_slice(),
            ["hmac", "renew-time-period", "expiry-time-period"].as_slice(),
        ),
        (
            "renew",
            &["hmac", "renew-time-period"],
            &[
                "renewer-principal",
                "max-life-time-period",
                "expiry-time-period",
                "owner-principal",
            ],
        ),
        (
            "expire",
            &["hmac", "expiry-time-period"],
            &["max-life-time-period", "renew-time-period", "owner-principal"],
        ),
        (
            "describe",
            &[],
            &[
                "renew-time-period",
                "max-life-time-period",
                "hmac",
                "expiry-time-period",
            ],
        ),
    ] {
        if options.has(action) {
            options.require(required)?;
            options.exclude(action, others)?;
        }
    }
    Ok(())
}

async fn create(admin: &Admin, options: &Options, terminal: &mut Terminal<'_>) -> Outcome {
    let renewers = parse_principals(options, "renewer-principal")?;
    let max_lifetime_ms = parse_period(options, "max-life-time-period")?;
    let formatted = format_list(renewers.iter().map(format_principal));
    terminal.line(format!(
        "Calling create token operation with renewers :{formatted} , max-life-time-period :{max_lifetime_ms}"
    ))?;
    let mut request = CreateDelegationTokenRequest {
        renewers: renewers.into_iter().map(creatable_renewer).collect(),
        max_lifetime_ms,
        ..Default::default()
    };
    if let Some((kind, name)) = parse_principals(options, "owner-principal")?.into_iter().next() {
        (request.owner_principal_type, request.owner_principal_name) = (Some(kind), Some(name));
    }
    let code = |response: &CreateDelegationTokenResponse| ErrorCode(response.error_code);
    let created = admin.call("createDelegationToken", Target::Any, &request, code).await?;
    ClientError::check(created.error_code, None)?;
    terminal.line(format!("Created delegation token with tokenId : {}", created.token_id))?;
    let renewers = request
        .renewers
        .into_iter()
        .map(|renewer| DescribedDelegationTokenRenewer {
            principal_type: renewer.principal_type,
            principal_name: renewer.principal_name,
            ..Default::default()
        });
    let token = DescribedDelegationToken {
        principal_type: created.principal_type,
        principal_name: created.principal_name,
        token_requester_principal_type: created.token_requester_principal_type,
        token_requester_principal_name: created.token_requester_principal_name,
        issue_timestamp: created.issue_timestamp_ms,
        expiry_timestamp: created.expiry_timestamp_ms,
        max_timestamp: created.max_timestamp_ms,
        token_id: created.token_id,
        hmac: created.hmac,
        renewers: renewers.collect(),
        ..Default::default()
    };
    Ok(print(&[token], terminal.out)?)
}

async fn renew(admin: &Admin, options: &Options, terminal: &mut Terminal<'_>) -> Outcome {
    let hmac = parse_hmac(options)?;
    let renew_period_ms = parse_period(options, "renew-time-period")?;
    let formatted = STANDARD.encode(&hmac);
    terminal.line(format!(
        "Calling renew token operation with hmac :{formatted} , renew-time-period :{renew_period_ms}"
    ))?;
    let request = RenewDelegationTokenRequest {
        hmac: hmac.into(),
        renew_period_ms,
        ..Default::default()
    };
    let code = |response: &RenewDelegationTokenResponse| ErrorCode(response.error_code);
    let renewed = admin.call("renewDelegationToken", Target::Any, &request, code).await?;
    ClientError::check(renewed.error_code, None)?;
    let expiry = format_time(renewed.expiry_timestamp_ms);
    write!(terminal.out, "Completed renew operation. New expiry date : {expiry}")?;
    Ok(())
}

async fn expire(admin: &Admin, options: &Options, terminal: &mut Terminal<'_>) -> Outcome {
    let hmac = parse_hmac(options)?;
    let expiry_time_period_ms = parse_period(options, "expiry-time-period")?;
    let formatted = STANDARD.encode(&hmac);
    terminal.line(format!(
        "Calling expire token operation with hmac :{formatted} , expire-time-period :{expiry_time_period_ms}"
    ))?;
    let request = ExpireDelegationTokenRequest {
        hmac: hmac.into(),
        expiry_time_period_ms,
        ..Default::default()
    };
    let code = |response: &ExpireDelegationTokenResponse| ErrorCode(response.error_code);
    let expired = admin.call("expireDelegationToken", Target::Any, &request, code).await?;
    ClientError::check(expired.error_code, None)?;
    let expiry = format_time(expired.expiry_timestamp_ms);
    write!(terminal.out, "Completed expire operation. New expiry date : {expiry}")?;
    Ok(())
}

async fn describe(admin: &Admin, options: &Options, terminal: &mut Terminal<'_>) -> Outcome {
    let owners = parse_principals(options, "owner-principal")?;
    let is_json = options.has("json");
    if owners.is_empty() && !is_json {
        terminal.line("Calling describe token operation for current user.")?
    } else if !is_json {
        let formatted = format_list(owners.iter().map(format_principal));
        terminal.line(format!("Calling describe token operation for owners: {formatted}"))?;
    }
    let named = owners
        .into_iter()
        .map(|(principal_type, principal_name)| DescribeDelegationTokenOwner {
            principal_type,
            principal_name,
            ..Default::default()
        });
    let named: Vec<DescribeDelegationTokenOwner> = named.collect();
    let request = DescribeDelegationTokenRequest {
        owners: (!named.is_empty()).then_some(named),
        ..Default::default()
    };
    let code = |response: &DescribeDelegationTokenResponse| ErrorCode(response.error_code);
    let described = admin
        .call("describeDelegationToken", Target::Any, &request, code)
        .await?;
    ClientError::check(described.error_code, None)?;
    if is_json {
        return json_output::print_list("tokens", described.tokens.iter().map(token_to_json), terminal);
    }
    write!(terminal.out, "Total number of tokens : {}", described.tokens.len())?;
    Ok(print(&described.tokens, terminal.out)?)
}

fn token_to_json(token: &DescribedDelegationToken) -> Value {
    let renewers = token
        .renewers
        .iter()
        .map(|renewer| format!("{}:{}", renewer.principal_type, renewer.principal_name));
    json!({
        "tokenId": token.token_id,
        "hmac": STANDARD.encode(&token.hmac),
        "owner": format!("{}:{}", token.principal_type, token.principal_name),
        "requester": format!("{}:{}", token.token_requester_principal_type, token.token_requester_principal_name),
        "renewers": renewers.collect::<Value>(),
        "issueTimestamp": token.issue_timestamp,
        "expiryTimestamp": token.expiry_timestamp,
        "maxTimestamp": token.max_timestamp,
    })
}

fn parse_principals(options: &Options, name: &str) -> Result<Vec<Principal>, Failure> {
    let given = options.values(name).map(str::trim);
    let parsed = given.map(|text| match text.split_once(':') {
        Some((kind, name)) => Ok((kind.to_owned(), name.to_owned())),
        None => Err(failure!(
            "expected a string in format principalType:principalName but got {text}"
        )),
    });
    parsed.collect()
}

fn creatable_renewer((principal_type, principal_name): Principal) -> CreatableRenewers {
    CreatableRenewers {
        principal_type,
        principal_name,
        ..Default::default()
    }
}

fn format_principal((kind, name): &Principal) -> String {
    format!("{kind}:{name}")
}

/// Formats a list as Java does.
fn format_list(elements: impl Iterator<Item = String>) -> String {
    format!("[{}]", elements.collect::<Vec<_>>().join(", "))
}

fn parse_period(options: &Options, name: &str) -> Result<i64, Failure> {
    let period = options.number(name)?;
    period.ok_or_else(|| Failure::usage(format!("Option {name} requires an argument")))
}

fn parse_hmac(options: &Options) -> Result<Vec<u8>, Failure> {
    let text = options.value("hmac")?.unwrap_or_default();
    let decoded = STANDARD.decode(text);
    decoded.map_err(|error| failure!("--hmac is not valid base64: {error}"))
}

fn print(tokens: &[DescribedDelegationToken], out: &mut dyn Write) -> io::Result<()> {
    let headings = [
        "TOKENID",
        "HMAC",
        "OWNER",
        "REQUESTER",
        "RENEWERS",
        "ISSUEDATE",
        "EXPIRYDATE",
        "MAXDATE",
    ];
    print_row(&headings.map(str::to_owned), out)?;
    for token in tokens {
        let renewers = token.renewers.iter();
        let renewers = renewers.map(|renewer| format!("{}:{}", renewer.principal_type, renewer.principal_name));
        let row = [
            token.token_id.clone(),
            STANDARD.encode(&token.hmac),
            format!("{}:{}", token.principal_type, token.principal_name),
            format!(
                "{}:{}",
                token.token_requester_principal_type, token.token_requester_principal_name
            ),
            format_list(renewers),
            format_time(token.issue_timestamp),
            format_time(token.expiry_timestamp),
            format_time(token.max_timestamp),
        ];
        print_row(&row, out)?;
    }
    Ok(())
}

fn print_row(
    [id, hmac, owner, requester, renewers, issue, expiry, max]: &[String; 8],
    out: &mut dyn Write,
) -> io::Result<()> {
    writeln!(
        out,
        "\n{id:<15} {hmac:<30} {owner:<15} {requester:<15} {renewers:<25} {issue:<15} {expiry:<15} {max:<15}"
    )
}

/// Formats a time with Java's pattern `yyyy-MM-dd'T'HH:mm`, in the local time zone.
fn format_time(ms: i64) -> String {
    let time = jiff::Timestamp::from_millisecond(ms).unwrap_or_default();
    let local = time.to_zoned_datetime(jiff::tz::TimeZone::system());
    local.strftime("%Y-%m-%dT%H:%M").to_string()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(line: &str) -> Result<Options, Failure> {
        let args: Vec<String> = line.split_whitespace().map(str::to_owned).collect();
        let options = Options::parse(OPTIONS, &args)?;
        check(&options, false)?;
        Ok(options)
    }

    #[test]
    fn each_action_requires_and_excludes_options() {
        let check = |line: &str, expected: &str| {
            let result = parse(&format!("--bootstrap-server a:1 --command-config b {line}"));
            assert_eq!(
                result.map(drop).map_err(|f| f.to_string()),
                Err(expected.to_owned()),
                "{line}"
            );
        };
        let one = "Command must include exactly one action: --create, --renew, --expire or --describe";
        check("", one);
        check("--create --describe", one);
        check("--create", "Missing required argument \"[max-life-time-period]\"");
        check("--renew --hmac x", "Missing required argument \"[renew-time-period]\"");
        check(
            "--describe --hmac x",
            "Option \"[describe]\" can't be used with option \"[hmac]\"",
        );
        let options = parse("--bootstrap-server a:1 --command-config b --create --max-life-time-period -1");
        assert_eq!(parse_period(&options.unwrap(), "max-life-time-period").unwrap(), -1);
    }

    #[test]
    fn token_table_matches_kafka() {
        let token = DescribedDelegationToken {
            principal_type: "User".to_owned(),
            principal_name: "alice".to_owned(),
            token_requester_principal_type: "User".to_owned(),
            token_requester_principal_name: "alice".to_owned(),
            token_id: "MuDcTVtQQCuQ5Lm_q2uA2w".to_owned(),
            hmac: b"secret".to_vec().into(),
            ..Default::default()
        };
        let mut formatted = Vec::new();
        print(&[token], &mut formatted).unwrap();
        let formatted = String::from_utf8(formatted).unwrap();
        let lines: Vec<&str> = formatted.lines().collect();
        assert_eq!(
            lines[1],
            "TOKENID         HMAC                           OWNER           REQUESTER       RENEWERS                  \
             ISSUEDATE       EXPIRYDATE      MAXDATE        "
        );
        let row = "MuDcTVtQQCuQ5Lm_q2uA2w c2VjcmV0                       User:alice      User:alice      []                        ";
        assert!(lines[3].starts_with(row), "{formatted}");
    }
}
