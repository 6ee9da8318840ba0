//! Generates the stubs from `proto/`, without protoc, and keeps what they were
//! generated from.

use std::path::Path;

use prost::Message as _;
use tonic_prost_build::Builder;

fn main() -> Result<(), Box<dyn std::error::Error>> {
    let files = [
        "trine/v1/licensing.proto",
        "trine/v1/cluster.proto",
        "trine/v2/products.proto",
        "trine/v2/licensing.proto",
        "trine/v2/entitlements.proto",
        "trine/v2/enrollment.proto",
        "trine/v2/credentials.proto",
        "trine/v2/cluster.proto",
        "trine/v2/policy.proto",
        "trine/peer/v1/peer.proto",
        "trine/peer/v2/witness.proto",
        "trine/peer/v2/reporter.proto",
        "trine/peer/v2/forwarder.proto",
        "trine/v2/reports.proto",
        "trine/v2/devices.proto",
        "trine/v2/backup.proto",
        "trine/v2/diagnostics.proto",
        "trine/v2/accounts.proto",
        "trine/v2/joining.proto",
        "trine/v2/sources.proto",
    ];
    println!("cargo:rerun-if-changed=proto");
    let descriptors = protox::compile(files, ["proto"])?;
    let out = std::path::PathBuf::from(std::env::var("OUT_DIR")?);
    std::fs::write(out.join("descriptors.bin"), descriptors.encode_to_vec())?;
    // Prost leaves these traits out of messages with a map or a list of messages.
    // The public API of `trine-client` has them.
    let hashed = [
        "Checkout",
        "Details",
        "Holder",
        "ItemGrant",
        "LeaseLicense",
        "LicenseTerms",
        "Product",
        "QueuedRequest",
        "RenewReply",
    ];
    let derive = |builder: Builder, name| {
        builder.message_attribute(format!(".trine.v2.{name}"), "#[derive(Eq, Hash)]")
    };
    hashed
        .into_iter()
        .fold(tonic_prost_build::configure(), derive)
        .btree_map(".trine.v2.Checkout")
        .btree_map(".trine.v2.LeaseLicense")
        .btree_map(".trine.v2.LicenseTerms")
        .btree_map(".trine.v2.Product")
        .codec_path("crate::codec::Codec")
        .compile_fds(descriptors)?;
    for package in ["v1", "v2", "peer.v1", "peer.v2"] {
        share_unary_calls(&out.join(format!("trine.{package}.rs")))?;
    }
    Ok(())
}

/// Sends the unary calls of clients and servers through the module `erased`.
fn share_unary_calls(file: &Path) -> Result<(), Box<dyn std::error::Error>> {
    const CLIENT: &str = "self.inner.unary(";
    const SERVER: &str = "grpc.unary(method, req)";
    const NEW_SERVER: &str = "let mut grpc = tonic::server::Grpc::new(codec)";

    let code = std::fs::read_to_string(file)?;
    if [CLIENT, SERVER, NEW_SERVER].iter().any(|text| !code.contains(text)) {
        return Err(format!("no unary call in {}", file.display()).into());
    }
    let code = code.replace(CLIENT, "crate::erased::unary(&mut self.inner, ");
    let mut handlers = code.split(NEW_SERVER);
    let mut shared = handlers.next().unwrap_or_default().to_owned();
    for handler in handlers {
        if handler.contains(SERVER) {
            shared += "let (method, codec) = crate::erased::handler(method, codec);\n";
        }
        shared.extend([NEW_SERVER, handler]);
    }
    Ok(std::fs::write(file, shared)?)
}
