//! Alibaba's OSS speaks like S3, but has its own header for "only if there is no such object". The library lacks it.
//!
//! Invariant: a conditional write keeps its condition. OSS ignores it in a versioned bucket, which the bucket's check finds.

use std::sync::Arc;

use http_body_util::BodyExt;
use hyper::Method;
use hyper::header::{AUTHORIZATION, HeaderValue, IF_NONE_MATCH};
use object_store::aws::{AwsAuthorizer, AwsCredential};
use object_store::client::{
    ClientOptions, HttpClient, HttpConnector, HttpError, HttpErrorKind, HttpRequest, HttpResponse, HttpService,
};

const FORBID_OVERWRITE: &str = "x-oss-forbid-overwrite";

/// Stands between the client library and what carries its requests.
#[derive(Debug)]
pub struct AlibabaConditions<T> {
    next: T,
    keys: Arc<AwsCredential>,
    region: String,
}

impl<T> AlibabaConditions<T> {
    pub fn new(next: T, keys: AwsCredential, region: &str) -> Self {
        Self { next, keys: Arc::new(keys), region: region.to_owned() }
    }
}

impl<T: HttpConnector> HttpConnector for AlibabaConditions<T> {
    fn connect(&self, options: &ClientOptions) -> object_store::Result<HttpClient> {
        let next = self.next.connect(options)?;
        Ok(HttpClient::new(AlibabaConditions { next, keys: self.keys.clone(), region: self.region.clone() }))
    }
}

#[async_trait::async_trait]
impl HttpService for AlibabaConditions<HttpClient> {
    async fn call(&self, mut request: HttpRequest) -> Result<HttpResponse, HttpError> {
        if request.method() != Method::PUT || request.headers_mut().remove(IF_NONE_MATCH).is_none() {
            return self.next.execute(request).await;
        }
        let (mut head, body) = request.into_parts();
        head.headers.insert(FORBID_OVERWRITE, HeaderValue::from_static("true"));
        // The signature covers the headers. It covers the body only if that is in one piece.
        head.headers.remove(AUTHORIZATION);
        let mut request = HttpRequest::from_parts(head, body.collect().await?.to_bytes().into());
        let signed = AwsAuthorizer::new(&self.keys, "s3", &self.region).try_authorize(&mut request, None);
        signed.map_err(|error| HttpError::new(HttpErrorKind::Unknown, error))?;
        self.next.execute(request).await
    }
}
