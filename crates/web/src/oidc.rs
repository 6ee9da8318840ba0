//! OpenID Connect: the authorization code flow with PKCE, state and nonce.

use std::error::Error;
use std::io;
use std::pin::Pin;
use std::time::Duration;

use base64::prelude::{BASE64_URL_SAFE_NO_PAD, Engine};
use openidconnect::core::{
    CoreAuthenticationFlow, CoreClient, CoreClientAuthMethod, CoreGenderClaim,
    CoreJweContentEncryptionAlgorithm, CoreJwsSigningAlgorithm, CoreProviderMetadata,
};
use openidconnect::{
    AccessToken, AdditionalClaims, AsyncHttpClient, AuthType, AuthorizationCode, ClientId,
    ClientSecret, CsrfToken, EndpointMaybeSet, EndpointNotSet, EndpointSet, HttpRequest,
    HttpResponse, IssuerUrl, Nonce, OAuth2TokenResponse, PkceCodeChallenge, PkceCodeVerifier,
    RedirectUrl, Scope, SubjectIdentifier, TokenResponse, UserInfoClaims,
};
use serde::{Deserialize, Serialize};
use tokio::sync::Mutex;
use tokio::time::Instant;
use url::Url;

use crate::address::{is_loopback, is_private};
use crate::roles::{self, Claims};
use crate::{Address, ConfigError, Role, Roles, login, secret};

const ANSWER_WITHIN: Duration = Duration::from_secs(10);
const ANSWER_BYTES_MAX: usize = 1 << 20;
/// Short, so that a rotated signing key is picked up.
const DISCOVERY_LIFETIME: Duration = Duration::from_secs(10);
const NEXT_BYTES_MAX: usize = 1_024;

type Client = CoreClient<
    EndpointSet,
    EndpointNotSet,
    EndpointNotSet,
    EndpointNotSet,
    EndpointMaybeSet,
    EndpointMaybeSet,
>;
type IdToken = openidconnect::IdToken<
    OtherClaims,
    CoreGenderClaim,
    CoreJweContentEncryptionAlgorithm,
    CoreJwsSigningAlgorithm,
>;

#[derive(Debug, Serialize, Deserialize)]
struct OtherClaims {
    #[serde(flatten)]
    claims: Claims,
}

impl AdditionalClaims for OtherClaims {}

/// A client's registration with an identity provider.
pub struct OidcConfig {
    /// The issuer URL, exactly as the provider states it.
    pub issuer: String,
    /// The client id.
    pub client_id: String,
    /// `None` for a public client.
    pub client_secret: Option<String>,
    /// PEM certificates to trust instead of the system's.
    pub ca: Option<Vec<u8>>,
    /// Scopes beyond `openid`, `profile` and `email`.
    pub scopes: Vec<String>,
    /// Who may sign in.
    pub roles: Roles,
}

/// A person who signed in at the provider and has a role.
pub struct Identity {
    /// With `subject`, the only identifier that is unique and never changes.
    pub issuer: String,
    /// The provider's identifier of the person.
    pub subject: String,
    /// An email address, or else a user name or the subject.
    pub name: String,
    /// Whether `name` is an email address that the provider has verified.
    pub is_verified: bool,
    /// What the person may do.
    pub role: Role,
}

/// An identity provider. It is contacted only when someone signs in.
pub struct Oidc {
    config: OidcConfig,
    issuer: IssuerUrl,
    callback: RedirectUrl,
    http: Http,
    discovered: Mutex<Option<(Instant, Result<Client, String>)>>,
}

impl Oidc {
    /// A provider that redirects to `/login/callback` at `address`.
    ///
    /// # Errors
    /// The issuer is neither HTTPS nor on loopback, or the CA is not PEM.
    pub fn new(config: OidcConfig, address: &Address) -> Result<Self, ConfigError> {
        let issuer = IssuerUrl::new(config.issuer.clone()).ok().filter(|it| is_private(it.url()));
        let issuer = issuer.ok_or_else(|| {
            ConfigError(format!("the issuer {:?} must be an https:// URL", config.issuer))
        })?;
        let callback = RedirectUrl::new(format!("{address}{}", login::CALLBACK))
            .map_err(|error| ConfigError(describe(error)))?;
        let http = Http::new(issuer.url(), config.ca.as_deref()).map_err(ConfigError)?;
        Ok(Self { config, issuer, callback, http, discovered: Mutex::default() })
    }

    pub(crate) async fn authorization_url(&self, attempt: &Attempt) -> Result<Url, String> {
        let client = self.client().await?;
        let (state, nonce) = (CsrfToken::new(attempt.state()), attempt.nonce());
        let scopes = ["profile", "email"].map(String::from).into_iter();
        let (url, ..) = client
            .authorize_url(CoreAuthenticationFlow::AuthorizationCode, || state, || nonce)
            .add_scopes(scopes.chain(self.config.scopes.clone()).map(Scope::new))
            .set_pkce_challenge(PkceCodeChallenge::from_code_verifier_sha256(&attempt.verifier()))
            .url();
        Ok(url)
    }

    /// Exchanges the code for the person's name and identity, or the reason for having no role.
    pub(crate) async fn identify(
        &self,
        attempt: &Attempt,
        code: String,
    ) -> Result<(String, Result<Identity, String>), String> {
        let client = self.client().await?;
        let exchange = client.exchange_code(AuthorizationCode::new(code)).map_err(describe)?;
        let exchange = exchange.set_pkce_verifier(attempt.verifier());
        let tokens = exchange.request_async(&self.http).await.map_err(describe)?;
        // Parsed again, because the library's default token type drops custom claims.
        let token = tokens.id_token().ok_or("the provider sent no ID token")?.to_string();
        let token: IdToken = token.parse().map_err(describe)?;
        let verified = token.into_claims(&client.id_token_verifier(), &attempt.nonce());
        let verified = verified.map_err(describe)?;
        let (subject, access_token) = (verified.subject(), tokens.access_token());
        let mut claims = to_claims(&verified)?;
        let has_role = |claims: &Claims| roles::claim(claims, &self.config.roles.claim).is_some();
        let mut user_info_error = None;
        // A provider may serve all but the subject from its UserInfo endpoint only.
        if !(has_role(&claims) && roles::name(&claims).is_some())
            && let Ok(request) = client.user_info(access_token.clone(), Some(subject.clone()))
        {
            let info: Result<UserInfoClaims<OtherClaims, CoreGenderClaim>, _> =
                request.request_async(&self.http).await;
            match info {
                Ok(info) => claims.extend(to_claims(&info)?),
                Err(error) => user_info_error = Some(format!("UserInfo: {}", describe(error))),
            }
        }
        let name = roles::name(&claims).unwrap_or(subject).to_owned();
        let is_verified = roles::claim(&claims, "email").is_some_and(|email| *email == name);
        // By default, Keycloak puts roles in the access token only.
        if !has_role(&claims)
            && let Some(other) = access_claims(&client, access_token, subject).filter(has_role)
        {
            claims = other;
        }
        if let Some(error) = user_info_error {
            if !has_role(&claims) {
                return Err(format!("{error}; {}", self.config.roles.why_none(&claims)));
            }
            tracing::warn!(name, error, "signing in without UserInfo");
        }
        let roles = &self.config.roles;
        let (issuer, subject) = (self.config.issuer.clone(), subject.as_str().to_owned());
        let identity = roles.of(&claims).map(|role| Identity {
            issuer,
            subject,
            name: name.clone(),
            is_verified,
            role,
        });
        Ok((name, identity.ok_or_else(|| roles.why_none(&claims))))
    }

    /// Failures are cached too, so anonymous visitors cannot flood the provider's discovery.
    async fn client(&self) -> Result<Client, String> {
        let mut cached = self.discovered.lock().await;
        if let Some((at, client)) = &*cached
            && at.elapsed() < DISCOVERY_LIFETIME
        {
            return client.clone();
        }
        let client = self.discover().await;
        *cached = Some((Instant::now(), client.clone()));
        client
    }

    async fn discover(&self) -> Result<Client, String> {
        let provider = CoreProviderMetadata::discover_async(self.issuer.clone(), &self.http).await;
        let provider = provider.map_err(describe)?;
        let methods = provider.token_endpoint_auth_methods_supported();
        let basic = methods.is_none_or(|it| it.contains(&CoreClientAuthMethod::ClientSecretBasic));
        let id = ClientId::new(self.config.client_id.clone());
        let secret = self.config.client_secret.clone().map(ClientSecret::new);
        Ok(CoreClient::from_provider_metadata(provider, id, secret)
            .set_auth_type(if basic { AuthType::BasicAuth } else { AuthType::RequestBody })
            .set_redirect_uri(self.callback.clone()))
    }
}

/// A sign-in under way: a random seed and the page to return to. It lives in a cookie, so
/// anonymous visitors cost no memory. State, nonce and PKCE verifier are derived from it.
pub(crate) struct Attempt(pub(crate) String);

impl Attempt {
    pub(crate) fn new(next: &str) -> Self {
        let next = if next.len() <= NEXT_BYTES_MAX { next } else { "/" };
        Self(format!("{}.{}", secret::random(), BASE64_URL_SAFE_NO_PAD.encode(next)))
    }

    /// Always a path on this site.
    pub(crate) fn next(&self) -> String {
        let bytes = self.0.split_once('.').and_then(|it| BASE64_URL_SAFE_NO_PAD.decode(it.1).ok());
        let path = bytes.and_then(|bytes| String::from_utf8(bytes).ok()).unwrap_or_default();
        login::local_path(&path).to_owned()
    }

    pub(crate) fn state(&self) -> String {
        self.derive("state")
    }

    fn nonce(&self) -> Nonce {
        Nonce::new(self.derive("nonce"))
    }

    fn verifier(&self) -> PkceCodeVerifier {
        PkceCodeVerifier::new(self.derive("verifier"))
    }

    fn derive(&self, purpose: &str) -> String {
        secret::hash(&format!("{purpose}:{}", self.0))
    }
}

struct Http(reqwest::Client);

impl Http {
    fn new(issuer: &Url, ca: Option<&[u8]>) -> Result<Self, String> {
        // reqwest uses the process's default provider. An error means that there is one.
        let _ = rustls::crypto::ring::default_provider().install_default();
        let mut client = reqwest::Client::builder()
            .redirect(reqwest::redirect::Policy::none())
            .user_agent(concat!("trine/", env!("CARGO_PKG_VERSION")))
            .https_only(issuer.scheme() == "https")
            .timeout(ANSWER_WITHIN);
        if is_loopback(issuer) {
            client = client.no_proxy();
        }
        if let Some(pem) = ca {
            let roots = reqwest::Certificate::from_pem_bundle(pem).ok().filter(|it| !it.is_empty());
            client =
                client.tls_certs_only(roots.ok_or("the provider's CA is not a PEM certificate")?);
        }
        client.build().map(Self).map_err(|error| {
            let remedy = "install the system's CA certificates, or set --oidc-ca";
            format!("cannot verify the provider: {}; {remedy}", describe(error))
        })
    }

    async fn send(&self, request: HttpRequest) -> io::Result<HttpResponse> {
        let request = request.try_into().map_err(io::Error::other)?;
        let mut answer = self.0.execute(request).await.map_err(io::Error::other)?;
        let mut response = HttpResponse::default();
        *response.status_mut() = answer.status();
        *response.headers_mut() = answer.headers().clone();
        while let Some(chunk) = answer.chunk().await.map_err(io::Error::other)? {
            response.body_mut().extend_from_slice(&chunk);
            if response.body().len() > ANSWER_BYTES_MAX {
                return Err(io::Error::other("the provider's answer is larger than 1 MiB"));
            }
        }
        Ok(response)
    }
}

impl<'c> AsyncHttpClient<'c> for Http {
    type Error = io::Error;
    type Future = Pin<Box<dyn Future<Output = io::Result<HttpResponse>> + Send + 'c>>;

    fn call(&'c self, request: HttpRequest) -> Self::Future {
        Box::pin(self.send(request))
    }
}

/// The claims of an access token, if it is a JWT that the provider signed for `subject`.
/// It came straight from the token endpoint, and its audience is some other service.
fn access_claims(
    client: &Client,
    token: &AccessToken,
    subject: &SubjectIdentifier,
) -> Option<Claims> {
    let verifier = client.id_token_verifier().require_audience_match(false).allow_all_jose_types();
    let token: IdToken = token.secret().parse().ok()?;
    let verified = token.into_claims(&verifier, |_: Option<&Nonce>| Ok(())).ok()?;
    to_claims(&verified).ok().filter(|_| verified.subject() == subject)
}

fn to_claims(claims: &impl Serialize) -> Result<Claims, String> {
    serde_json::to_value(claims).and_then(serde_json::from_value).map_err(describe)
}

/// The error and its causes.
fn describe(error: impl Error) -> String {
    let causes = std::iter::successors(error.source(), |&cause| cause.source());
    causes.fold(error.to_string(), |text, cause| format!("{text}: {cause}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_sign_in_returns_only_to_this_site() {
        assert_eq!(Attempt::new("/reports?period=7d").next(), "/reports?period=7d");
        for next in ["", "//a.example", "/\\a.example", "/\t/a.example", "https://a.example"] {
            assert_eq!(Attempt::new(next).next(), "/");
        }
    }
}
