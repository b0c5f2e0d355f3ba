//! Reduces a bucket's error bodies to their code and message, before the client library puts them into its errors.
//!
//! Invariant: no error has a credential. Amazon repeats an expired session token, and with a wrong signature the whole request.

use holdfast_runtime::sent_secrets::SentSecrets;
use http_body_util::BodyExt;
use hyper::header::{AUTHORIZATION, CONTENT_LENGTH, HeaderMap};
use hyper::{Method, StatusCode};
use object_store::client::{
    ClientOptions, HttpClient, HttpConnector, HttpError, HttpRequest, HttpResponse, HttpService,
};

const TOKEN_HEADERS: [&str; 2] = ["x-amz-security-token", "x-aws-ec2-metadata-token"];
const MESSAGE_CHARACTERS: usize = 300;

/// Stands between the client library and what carries its requests, also those for a role's keys.
#[derive(Debug)]
pub struct ShortErrors<T>(pub T);

impl<T: HttpConnector> HttpConnector for ShortErrors<T> {
    fn connect(&self, options: &ClientOptions) -> object_store::Result<HttpClient> {
        Ok(HttpClient::new(ShortErrors(self.0.connect(options)?)))
    }
}

#[async_trait::async_trait]
impl HttpService for ShortErrors<HttpClient> {
    async fn call(&self, request: HttpRequest) -> Result<HttpResponse, HttpError> {
        let secrets = secrets_in(request.headers(), request.uri().query().unwrap_or_default());
        let is_post = request.method() == Method::POST;
        let answer = self.0.execute(request).await?;
        // Azure answers a removal with 202, and a document of its own that the library reads.
        if answer.status().is_success() && (!is_post || answer.status() == StatusCode::ACCEPTED) {
            return Ok(answer);
        }
        let (mut head, body) = answer.into_parts();
        let body = body.collect().await?.to_bytes();
        let text = String::from_utf8_lossy(&body);
        let short = match head.status.is_success() {
            false => code_and_message(&text, &secrets),
            // The end of an upload in parts, and the removal of many objects, may fail with status 200.
            true if text.contains("<Error>") && !text.contains("<DeleteResult") => code_and_message(&text, &secrets),
            true if text.contains("<Error>") => with_short_messages(&text, &secrets),
            true => return Ok(HttpResponse::from_parts(head, body.into())),
        };
        head.headers.remove(CONTENT_LENGTH);
        Ok(HttpResponse::from_parts(head, short.into()))
    }
}

/// The secret key is never sent.
fn secrets_in(headers: &HeaderMap, query: &str) -> SentSecrets {
    let header = |name: &str| headers.get(name).and_then(|value| std::str::from_utf8(value.as_bytes()).ok());
    let authorization = header(AUTHORIZATION.as_str()).unwrap_or_default();
    let signed = [after(authorization, "Credential=", "/"), after(authorization, "Signature=", ",")];
    // Other tokens and signatures are the whole header, or most of it.
    let unsigned = Some(authorization).filter(|_| signed == [None, None]);
    let others = [unsigned, after(query, "WebIdentityToken=", "&")];
    SentSecrets::new([signed, others, TOKEN_HEADERS.map(header)].into_iter().flatten().flatten())
}

/// What follows `start`, up to `end` if that comes.
fn after<'a>(text: &'a str, start: &str, end: &str) -> Option<&'a str> {
    text.split_once(start)?.1.split(end).next()
}

fn one_line(text: &str, secrets: &SentSecrets) -> String {
    let shown = |letter: char| if letter.is_control() { ' ' } else { letter };
    secrets.hide(text).chars().take(MESSAGE_CHARACTERS).map(shown).collect()
}

/// Empty for what is not S3's, such as a proxy's page. The status is told in any case.
fn code_and_message(body: &str, secrets: &SentSecrets) -> String {
    let parts = ["<Code>", "<Message>"].into_iter().filter_map(|tag| after(body, tag, "<"));
    parts.map(|part| one_line(part, secrets)).collect::<Vec<_>>().join(": ")
}

/// The library reads this document, and quotes only codes and messages of it.
fn with_short_messages(body: &str, secrets: &SentSecrets) -> String {
    let shortened = |(index, part): (usize, &str)| match part.split_once('<').filter(|_| index > 0) {
        // An entity that is cut in two would break the document.
        Some((message, rest)) => format!("{}<{rest}", one_line(message, secrets).replace('&', "&amp;")),
        None => part.to_owned(),
    };
    body.split("<Message>").enumerate().map(shortened).collect::<Vec<_>>().join("<Message>")
}
