"""Takes a seat of "demo" with the settings in the environment, if this vendor has sold it."""

from base64 import b64decode

import trine

ROOT = b64decode("YOUR_ROOT")  # The output of: base64 -w0 vendor.root

with trine.Client(vendor_root=ROOT).seat("demo") as seat:
    seat.wait_usable()  # Before each unit of work; waits during an outage.
    print("licensed")
