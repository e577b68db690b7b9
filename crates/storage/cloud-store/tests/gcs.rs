//! The requests to the XML API of Google Cloud Storage. The client signs its own token with the key of a service account.

use bytes::Bytes;
use klamm_cloud_store::Provider;
use klamm_io::block_on;
use klamm_io::object_store::{ObjectInfo, StoreError};
use klamm_types::Timestamp;

use crate::scripted_server::{open, response, serve};

const PRIVATE_KEY: &str = include_str!("../../../broker/remote/tests/fixtures/test-private.pem");
const STARTED: &str = "<InitiateMultipartUploadResult><UploadId>u</UploadId></InitiateMultipartUploadResult>";
const COMPLETED: &str = "<CompleteMultipartUploadResult><ETag>e</ETag></CompleteMultipartUploadResult>";

fn page(key: &str, continuation: &str) -> String {
    format!(
        "<ListBucketResult>{continuation}<Contents><Key>{key}</Key><Size>10</Size>\
         <LastModified>1970-01-01T00:00:01.000Z</LastModified></Contents></ListBucketResult>"
    )
}

#[test]
fn objects_are_written_read_listed_and_deleted_with_a_signed_token() {
    let pages = [
        page("p/a", "<NextContinuationToken>t</NextContinuationToken>"),
        page("p/b", ""),
    ];
    let exchanges = [
        ("PUT /bucket/p%2Fa", "200 OK", ""),
        ("POST /bucket/p%2Fb?uploads=", "200 OK", STARTED),
        ("PUT /bucket/p%2Fb?partNumber=1&uploadId=u", "200 OK", ""),
        ("POST /bucket/p%2Fb?uploadId=u", "200 OK", COMPLETED),
        ("POST /bucket/p%2Fc?uploads=", "200 OK", STARTED),
        ("DELETE /bucket/p%2Fc?uploadId=u", "204 No Content", ""),
        ("GET /bucket/p%2Fa", "206 Partial Content", "2345"),
        ("GET /bucket?list-type=2&prefix=p%2F", "200 OK", pages[0].as_str()),
        (
            "GET /bucket?list-type=2&prefix=p%2F&continuation-token=t",
            "200 OK",
            pages[1].as_str(),
        ),
        ("DELETE /bucket/p%2Fa", "204 No Content", ""),
    ];
    let responses = exchanges.map(|(_, status, body)| response(status, body.len(), body));
    let (endpoint, server) = serve(responses.into());
    let key =
        format!(r#"{{"client_email": "test@example.com", "private_key_id": "k", "private_key": {PRIVATE_KEY:?}}}"#);
    // Some editors save a byte-order mark and CRLF.
    let account = format!("\u{feff}{key}\r\n");
    let store = open(
        Provider::Gcs,
        &[("base_url", &endpoint), ("service_account_key", &account)],
    );
    let requests = async {
        store.put("p/a", vec![Bytes::from("0123456789")]).await?;
        let mut upload = store.start_upload("p/b").await?;
        upload
            .put_part(vec![Bytes::from("01234"), Bytes::from("56789")])
            .await?;
        upload.complete().await?;
        store.start_upload("p/c").await?.abort().await?;
        let read = store.get("p/a", Some(2..6)).await?;
        let listed = store.list("p/", 10).await?;
        store.delete("p/a").await?;
        Ok::<_, StoreError>((read, listed))
    };
    let (read, listed) = block_on(requests).unwrap().unwrap();
    let objects = ["p/a", "p/b"].map(|key| ObjectInfo {
        key: key.to_owned(),
        size_bytes: 10,
        modified: Timestamp(1000),
    });
    assert_eq!((read, listed), (Bytes::from("2345"), objects.to_vec()));
    for (head, (request, ..)) in server.join().unwrap().iter().zip(exchanges) {
        assert!(head.starts_with(&format!("{request} HTTP/1.1")), "{head}");
        // A JSON Web Token starts with the base64 of `{"`.
        assert!(head.contains("authorization: Bearer eyJ"), "{head}");
    }
}
