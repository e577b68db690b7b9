//! Tests that address ranges behave as in Apache Kafka. Each row of the fixture holds a range, the results of Kafka 4.4.0's
//! `CidrUtils.isInRange` for [`CLIENTS`], and the result of `CidrUtils.validate`.

use klamm_authorizer::{
    Acl, Acls, AddressRange, Authorizer, Operation, PatternType, PermissionType, ResourceType, Subject,
    java_host_address,
};
use klamm_types::Uuid;

const CLIENTS: [&str; 9] = [
    "127.0.0.1",
    "127.0.0.0",
    "127.255.255.255",
    "128.0.0.1",
    "0.0.0.0",
    "0:0:0:0:0:0:0:1",
    "2001:db8:0:0:0:0:0:a0",
    "fe80:0:0:0:0:0:0:1%1",
    "0:0:0:0:0:0:7f00:1",
];

/// Returns whether `client` may write to the topic, and whether it may write to any topic.
fn may_write(entries: &[(&str, PermissionType)], client: &str) -> [bool; 2] {
    let mut acls = Acls::default();
    for (number, (host, permission_type)) in (0..).zip(entries) {
        let acl = Acl {
            resource_type: ResourceType::TOPIC,
            resource_name: "t".to_owned(),
            pattern_type: PatternType::LITERAL,
            principal: "User:*".to_owned(),
            host: (*host).to_owned(),
            operation: Operation::WRITE,
            permission_type: *permission_type,
        };
        acls.insert(Uuid::from_u64_pair(1, number), acl);
    }
    let subject = Subject {
        principal: "User:a",
        host: client,
    };
    let authorizer = Authorizer::default();
    let rule = authorizer.decide(&acls, &subject, Operation::WRITE, (ResourceType::TOPIC, "t"));
    let any = authorizer.allows_any(&acls, &subject, Operation::WRITE, ResourceType::TOPIC);
    [rule.allows(), any]
}

#[test]
fn ranges_are_validated_and_matched_as_in_kafka() {
    for row in include_str!("fixtures/address-ranges-4.4.tsv").lines() {
        let [range, matches, validation] = row.split('\t').collect::<Vec<_>>()[..] else {
            panic!("malformed row {row}");
        };
        let result = AddressRange::parse(range).map_or_else(|error| error.to_string(), |_| "ok".to_owned());
        assert_eq!(result, validation, "{range}");
        for (client, is_inside) in CLIENTS.into_iter().zip(matches.chars().map(|mark| mark == 'y')) {
            let allowed = may_write(&[(range, PermissionType::ALLOW)], client);
            assert_eq!(allowed, [is_inside; 2], "ALLOW {range} for {client}");
            let denied = may_write(&[("*", PermissionType::ALLOW), (range, PermissionType::DENY)], client);
            assert_eq!(denied, [!is_inside; 2], "DENY {range} for {client}");
        }
    }
}

#[test]
fn a_single_address_matches_in_every_spelling() {
    for (host, client, expected) in [
        ("0:0:0:0:0:0:0:1", "::1", true),
        ("::1", "::1", true),
        ("::1", "::2", false),
        ("2001:DB8:0::0001", "2001:db8::1", true),
        ("::ffff:10.0.0.7", "10.0.0.7", true),
        ("0010.0.0.07", "10.0.0.7", true),
        ("010.0.0.7", "8.0.0.7", false),
        ("10.7", "10.0.0.7", false),
        ("266.0.0.7", "10.0.0.7", false),
        ("[::1]", "::1", false),
        ("localhost", "127.0.0.1", false),
        ("fe80::1%eth0", "fe80::1%2", true),
        ("fe80:0:0:0:0:0:0:1", "fe80::1%2", true),
        ("fe80::1%", "fe80::1", false),
        ("fe80::1%a b", "fe80::1", false),
        ("10.0.0.7", "::ffff:10.0.0.7", true),
        ("10.0.0.0/8", "::ffff:10.0.0.7", true),
        ("::/0", "::ffff:10.0.0.7", false),
    ] {
        let (address, zone) = client.split_at(client.find('%').unwrap_or(client.len()));
        let client = java_host_address(address.parse().unwrap()) + zone;
        let allowed = may_write(&[(host, PermissionType::ALLOW)], &client);
        assert_eq!(allowed, [expected; 2], "ALLOW {host} for {client}");
        let denied = may_write(&[("*", PermissionType::ALLOW), (host, PermissionType::DENY)], &client);
        assert_eq!(denied, [!expected; 2], "DENY {host} for {client}");
    }
}
