//! A bucket's address, whose scheme names the provider. Pure.
//!
//! Invariant: an address has no keys, so it may be shown.

/// For errors.
pub const NEEDED: &str =
    "an address like s3://bucket/folder is needed; or gs://, az:// or oss:// for Google, Azure or Alibaba";

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum BucketProvider {
    /// Or any store that speaks like S3.
    Amazon,
    Google,
    Azure,
    Alibaba,
}

impl BucketProvider {
    /// What "not found" says if it is about an object, and not about a bucket or an address.
    pub fn absence(self) -> &'static str {
        match self {
            // The library drops Azure's code from the answer to a removal.
            Self::Azure => "specified blob does not exist",
            Self::Amazon | Self::Google | Self::Alibaba => "NoSuchKey",
        }
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct BucketAddress {
    pub provider: BucketProvider,
    pub bucket: String,
    pub folder: String,
}

impl BucketAddress {
    pub fn parse(url: &str) -> Option<Self> {
        let (scheme, rest) = url.split_once("://")?;
        let provider = match scheme {
            "s3" => BucketProvider::Amazon,
            "gs" => BucketProvider::Google,
            "az" => BucketProvider::Azure,
            "oss" => BucketProvider::Alibaba,
            _ => return None,
        };
        let (bucket, folder) = rest.split_once('/').unwrap_or((rest, ""));
        let is_name = !bucket.is_empty() && !bucket.contains(['@', ':', '?']);
        is_name.then(|| Self { provider, bucket: bucket.to_owned(), folder: folder.trim_matches('/').to_owned() })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_address_names_provider_bucket_and_folder() {
        let address = |provider, folder: &str| BucketAddress { provider, bucket: "shop".into(), folder: folder.into() };
        assert_eq!(BucketAddress::parse("s3://shop/cold/"), Some(address(BucketProvider::Amazon, "cold")));
        assert_eq!(BucketAddress::parse("az://shop"), Some(address(BucketProvider::Azure, "")));
        for bad in ["", "shop/cold", "https://shop", "s3://", "gs://key:secret@shop"] {
            assert_eq!(BucketAddress::parse(bad), None, "{bad}");
        }
    }
}
