//! The endpoints of S3 that the `object_store` crate cannot derive: those in China, and those for keys with a leading slash.

use object_store::aws::{AmazonS3, AmazonS3Builder, AmazonS3ConfigKey as Key};

/// Returns the client for a bucket, and a client that prepends a slash to each key, which the library's paths cannot have.
pub(crate) fn build(builder: AmazonS3Builder, bucket: &str) -> object_store::Result<[AmazonS3; 2]> {
    let url = bucket_url(&builder, bucket);
    let mut builder = builder.clone().with_bucket_name(bucket);
    let at = |builder: AmazonS3Builder, url: &str| {
        builder
            .with_virtual_hosted_style_request(true)
            .with_config(Key::S3Endpoint, url)
    };
    if let Some(region) = builder
        .get_config_value(&Key::Region)
        .filter(|region| is_in_china(region))
    {
        let sts = builder.get_config_value(&Key::StsEndpoint);
        let sts = sts.unwrap_or_else(|| format!("https://sts.{region}.amazonaws.com.cn"));
        builder = at(builder, &url).with_config(Key::StsEndpoint, sts);
    }
    let client = builder.clone().build()?;
    let rooted = at(builder, &format!("{url}/")).with_credentials(client.credentials().clone());
    Ok([client, rooted.build()?])
}

/// Returns the URL to which a slash and a key are appended.
fn bucket_url(builder: &AmazonS3Builder, bucket: &str) -> String {
    let get = |key| builder.get_config_value(&key);
    let region = get(Key::Region).unwrap_or_else(|| "us-east-1".to_owned());
    let host = format!(
        "s3.{region}.amazonaws.com{}",
        if is_in_china(&region) { ".cn" } else { "" }
    );
    let is_virtual_host = get(Key::VirtualHostedStyleRequest)
        .is_some_and(|flag| ["1", "true", "on", "yes", "y"].contains(&flag.to_ascii_lowercase().as_str()));
    match (get(Key::S3Endpoint).or(get(Key::Endpoint)), is_virtual_host) {
        (Some(endpoint), true) => endpoint,
        (Some(endpoint), false) => format!("{}/{bucket}", endpoint.trim_end_matches('/')),
        (None, true) => format!("https://{bucket}.{host}"),
        (None, false) => format!("https://{host}/{bucket}"),
    }
}

pub(crate) fn is_in_china(region: &str) -> bool {
    region.starts_with("cn-")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_regions_in_china_have_their_own_domain() {
        for (region, is_virtual_host, expected) in [
            ("eu-west-1", false, "https://s3.eu-west-1.amazonaws.com/b"),
            ("cn-north-1", false, "https://s3.cn-north-1.amazonaws.com.cn/b"),
            ("cn-north-1", true, "https://b.s3.cn-north-1.amazonaws.com.cn"),
        ] {
            let builder = AmazonS3Builder::new()
                .with_region(region)
                .with_virtual_hosted_style_request(is_virtual_host);
            assert_eq!(bucket_url(&builder, "b"), expected);
        }
    }
}
