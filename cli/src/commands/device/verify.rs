//! `trine device verify`: the check that firmware makes, on a file.

use std::path::PathBuf;

use admin::roots::read_roots;
use admin::terminal::Tone;
use clap::Args;
use common::failure::Failure;
use common::files;
use license::device::{self, DeviceLicense};
use serde_json::json;
use trine_device::image;

use super::ids::NotationArgs;
use crate::commands::{Call, product_name};

/// Check a device's license offline
///
/// A damaged license, or one for another device or vendor, gives exit code 3. The deny list
/// is not consulted.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  trine device verify device.hex --id 00124b0001a2b3c4 --vendor-root vendor.root")]
pub(super) struct Verify {
    /// The license: raw, a flash page, Intel HEX or base64
    file: PathBuf,
    /// The device id
    #[arg(long, value_name = "HEX")]
    id: String,
    #[command(flatten)]
    notation: NotationArgs,
    /// The vendor's root file; repeat to accept several
    #[arg(long, value_name = "FILE", required = true)]
    vendor_root: Vec<PathBuf>,
    /// Require this product
    #[arg(long, value_name = "NAME", value_parser = product_name)]
    product: Option<String>,
}

impl Verify {
    pub(super) fn run(self, call: &Call) -> Result<(), Failure> {
        let id = self.notation.parse(&self.id)?;
        let roots = read_roots(&self.vendor_root)?;
        let file = files::read_raw("device license", &self.file, image::FILE_BYTES_MAX)?;
        let invalid = |why: String| {
            Failure::refused("DEVICE_LICENSE_INVALID", format!("{}: {why}", self.file.display()))
        };
        let raw = image::extract(&file).map_err(invalid)?;
        let DeviceLicense { id, serial, draw, quota, .. } =
            device::verify(&raw, id, &roots).map_err(|why| invalid(why.to_string()))?;
        let product = quota.product.as_str();
        if let Some(wanted) = self.product.as_ref().filter(|wanted| *wanted != product) {
            return Err(invalid(format!("the license is for {product}, not {wanted}")));
        }
        let result = json!({
            "id": id.to_string(),
            "product": product,
            "vendor": quota.vendor,
            "license": quota.license.to_string(),
            "cluster": quota.cluster.to_string(),
            "development": quota.development,
            "feature_map": quota.feature_map,
            "draw": draw,
            "serial": serial,
        });
        call.console.result(&result, |page| {
            let title = page.tone(Tone::Good, &format!("Valid license of {product} for {id}"));
            page.line(title);
            page.facts(&[
                ("vendor", quota.vendor.clone()),
                ("license", quota.license.to_string()),
                ("cluster", quota.cluster.to_string()),
                ("kind", super::kind(quota.development)),
                ("feature map", format!("{:#x}", quota.feature_map)),
                ("signed by", super::signer(draw.map(u32::from))),
                ("serial", serial.to_string()),
            ]);
        })
    }
}
