//! The calls and messages of remote functions.

use common::failure::Failure;
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

use crate::{File, Portal};

/// The limit of a remote function's input, and of its output.
pub const FUNCTION_BYTES_MAX: usize = 1 << 20;

/// The body of `POST /site/v1/functions/challenge`.
#[derive(Debug, Serialize, Deserialize)]
pub struct FunctionName {
    /// The product that has the function.
    pub product: String,
    /// The function's name.
    pub function: String,
}

/// Allows one call, for a short time.
#[derive(Debug, Serialize, Deserialize)]
pub struct Challenge {
    /// A random value that is valid for one call.
    pub challenge: String,
}

/// The body of `POST /site/v1/functions/call`.
#[derive(Debug, Serialize, Deserialize)]
pub struct FunctionCall {
    /// The product that has the function.
    pub product: String,
    /// The function's name.
    pub function: String,
    /// A random value that is valid for one call.
    pub challenge: String,
    /// The function's argument.
    pub input: File,
    /// The seat's proof, for the call's nonce.
    pub proof: File,
}

impl FunctionCall {
    /// The nonce that the proof must have. Whoever sees the proof cannot use it for another call.
    pub fn nonce(&self) -> [u8; 32] {
        let parts = [self.challenge.as_bytes(), self.function.as_bytes(), &self.input.0];
        let hash = Sha256::new_with_prefix(b"trine function call v1\0");
        parts.map(Sha256::digest).iter().fold(hash, Digest::chain_update).finalize().into()
    }
}

/// How a function ended.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum FunctionResult {
    /// What the function returned.
    Output(File),
    /// Why the function failed.
    Failure(String),
}

impl Portal {
    /// Asks for the challenge that the next call must answer.
    pub async fn challenge(&self, name: &FunctionName) -> Result<Challenge, Failure> {
        self.call(self.post("functions/challenge").json(name)).await
    }

    /// Cannot be repeated with the same challenge.
    pub async fn call_function(&self, call: &FunctionCall) -> Result<FunctionResult, Failure> {
        self.call(self.post("functions/call").json(call)).await
    }
}
