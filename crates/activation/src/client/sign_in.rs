//! Signing in a device. The browser flow follows RFC 8628, with JSON bodies.
//!
//! The device code becomes the device's bearer token once it is approved, so that a lost reply
//! loses nothing.

use common::failure::Failure;
use license::local::MachineId;
use serde::{Deserialize, Serialize};

use super::Portal;
use crate::File;

/// The body of `POST /site/v1/sign-in`.
#[derive(Serialize, Deserialize)]
pub struct SignInRequest {
    /// The device's name.
    pub name: String,
    /// A secret that is the same whenever this device signs in at this portal.
    pub key: String,
    /// A ticket's code, which needs no approval.
    pub ticket: Option<String>,
    /// Under the portal's first root. By it, a reinstalled computer gets its place back.
    #[serde(default)]
    pub machine: Option<MachineId>,
}

/// The reply to a [`SignInRequest`].
#[derive(Serialize, Deserialize)]
pub struct SignInStarted {
    /// The secret with which the device asks for its status.
    pub device_code: String,
    /// What the user enters at `/device`. Empty after a ticket's code.
    pub user_code: String,
    /// Seconds until the codes expire.
    pub expires_in: u32,
    /// Seconds between two requests for the status.
    pub interval: u32,
}

/// The body of `POST /site/v1/sign-in/status` and `POST /site/v1/sign-out`.
#[derive(Serialize, Deserialize)]
pub struct DeviceCode {
    /// From [`SignInStarted`].
    pub device_code: String,
}

/// What the portal knows of a device code.
#[derive(Debug, Serialize, Deserialize)]
#[serde(tag = "status", rename_all = "kebab-case")]
pub enum SignInStatus {
    /// Ask again.
    Pending,
    /// The user denied the request.
    Denied,
    /// The request expired, or the device was removed.
    Unknown,
    /// The code is a valid token.
    SignedIn(Account),
}

/// Who is signed in, and where the licenses are.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Account {
    /// An email address. Empty after the code of a ticket that has no person.
    pub user: String,
    /// The customer's name.
    pub customer: String,
    /// The device's name.
    pub device: String,
    /// The products that the device may use, in lower case.
    pub products: Vec<String>,
    /// The cluster's servers, as in `TRINE_HOST`.
    pub hosts: String,
    /// The cluster's CA, in PEM. Without one, the servers have a public certificate.
    pub ca: Option<String>,
    /// The vendor's root file. It only selects among sign-ins, and is never trusted.
    pub vendor_root: File,
}

impl Portal {
    /// Starts a sign-in.
    pub async fn sign_in(&self, request: &SignInRequest) -> Result<SignInStarted, Failure> {
        self.call(self.post("sign-in").json(request)).await
    }

    /// Asks whether the user has approved it.
    pub async fn sign_in_status(&self, device_code: &str) -> Result<SignInStatus, Failure> {
        let body = DeviceCode { device_code: device_code.to_owned() };
        self.call(self.post("sign-in/status").json(&body)).await
    }

    /// Removes the device from its account.
    pub async fn sign_out(&self, device_code: &str) -> Result<(), Failure> {
        let body = DeviceCode { device_code: device_code.to_owned() };
        self.send(self.post("sign-out").json(&body)).await.map(drop)
    }
}
