//! The AssumeRole requests to STS.

use klamm_cloud_store::{AwsCredentialChain, AwsRole};
use klamm_io::{Io, ProcessEnvironment, block_on};

use crate::scripted_server::{response, serve};

#[test]
fn a_role_is_assumed_with_a_signed_request_and_its_credentials_are_reused() {
    let denied = "<Error><Code>AccessDenied</Code><Message>hunter2</Message></Error>";
    let granted = "<AccessKeyId>role</AccessKeyId><SecretAccessKey>s</SecretAccessKey><SessionToken>t</SessionToken>";
    let (endpoint, server) = serve(vec![
        response("403 Forbidden", denied.len(), denied),
        response("200 OK", granted.len(), granted),
    ]);
    let io = Io {
        environment: ProcessEnvironment::default(),
        ..Io::real(1).unwrap()
    };
    let keys = [("access_key_id", "caller"), ("secret_access_key", "secret")]
        .map(|(name, value)| (name.to_owned(), value.to_owned()));
    let role = AwsRole {
        arn: "reader".to_owned(),
        session_name: "klamm".to_owned(),
        external_id: Some("7".to_owned()),
        sts_region: "eu-west-1".to_owned(),
        sts_endpoint: Some(endpoint),
    };
    block_on(async {
        let chain = AwsCredentialChain::new(&io, keys.into(), false)
            .unwrap()
            .assume_role(&io, role)
            .unwrap();
        let error = chain.load().await.unwrap_err();
        assert!(error.contains("AccessDenied") && !error.contains("hunter2"), "{error}");
        for _ in 0..2 {
            let credentials = chain.load().await.unwrap();
            assert_eq!(
                (credentials.key_id.as_str(), credentials.token.as_deref()),
                ("role", Some("t"))
            );
        }
    })
    .unwrap();
    let request = &server.join().unwrap()[1];
    for part in [
        "Credential=caller/",
        "/eu-west-1/sts/aws4_request",
        "RoleArn=reader&RoleSessionName=klamm&ExternalId=7",
    ] {
        assert!(request.contains(part), "{request}");
    }
}
