//! Derives the URL that a store's client talks to.

use reqwest::Url;

/// The URL of a bucket under virtual-hosted addressing; `object_store` uses it as it is. `None` for an invalid URL.
pub(super) fn virtual_hosted(endpoint: &str, bucket: &str) -> Option<String> {
    let endpoint = endpoint.trim_end_matches('/');
    let mut url = Url::parse(endpoint).ok()?;
    if url.path().rsplit('/').next() == Some(bucket) {
        return Some(endpoint.to_owned());
    }
    match url.domain().map(str::to_owned) {
        // An IP address has no subdomains.
        None => return Some(format!("{endpoint}/{bucket}")),
        Some(host) if host.starts_with(&format!("{bucket}.")) => {}
        Some(host) => url.set_host(Some(&format!("{bucket}.{host}"))).ok()?,
    }
    Some(url.as_str().trim_end_matches('/').to_owned())
}

/// The Blob endpoint for the host of an `abfss://` URL. `None` if the host is only an account name.
pub(super) fn azure_blob(host: &str) -> Option<String> {
    host.contains('.')
        .then(|| format!("https://{}", host.replacen(".dfs.", ".blob.", 1)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_virtual_hosted_endpoint_names_the_bucket_once() {
        for (endpoint, expected) in [
            ("https://s3.example.com/", "https://lake.s3.example.com"),
            ("http://minio:9000", "http://lake.minio:9000"),
            ("https://lake.s3.example.com", "https://lake.s3.example.com"),
            (
                "https://lakes.example.com",
                "https://lake.lakes.example.com",
            ),
            ("http://127.0.0.1:9000", "http://127.0.0.1:9000/lake"),
            ("http://minio:9000/lake", "http://minio:9000/lake"),
        ] {
            assert_eq!(virtual_hosted(endpoint, "lake").as_deref(), Some(expected));
        }
    }

    #[test]
    fn an_azure_host_keeps_its_cloud() {
        for suffix in [
            "core.windows.net",
            "core.chinacloudapi.cn",
            "fabric.microsoft.com",
        ] {
            assert_eq!(
                azure_blob(&format!("a.dfs.{suffix}")),
                Some(format!("https://a.blob.{suffix}"))
            );
        }
        assert_eq!(azure_blob("account"), None);
    }
}
