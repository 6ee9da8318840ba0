"""A product with a device quota, for the production line's tests."""

import json

from conftest import eventually


class Line:
    def __init__(self, cluster, product, devices, *terms):
        self.cluster, self.product, self.dir = cluster, product, cluster.home / product
        self.dir.mkdir(exist_ok=True)
        cluster.license(product, "--devices", devices, *terms)

    def run(self, *args, code=0, **options):
        """Returns the command's JSON result, or its error message."""
        done = self.cluster.run("--json", *args, code=code, cwd=self.dir, **options)
        return json.loads(done.stderr)["error"]["message"] if code else json.loads(done.stdout)

    def issue(self, device, *flags, file="out", **options):
        flags = ("--id", device, "-o", file, "--force", *flags)
        return self.run("device", "issue", self.product, *flags, **options)

    def license(self, device, *flags):
        self.issue(device, *flags)
        return (self.dir / "out").read_bytes()

    def verify(self, file, device, **options):
        flags = ("--id", device, "--vendor-root", self.cluster.vendor_root)
        return self.run("device", "verify", file, *flags, **options)

    def counts(self):
        """Issued, at stations and left."""
        quota = self.run("device", "status", self.product)["quotas"][0]
        return quota["issued"], quota["held"], quota["remaining"]

    def lot(self, name, ids):
        """Writes a list of ids, and returns the command that issues it into `name`."""
        (self.dir / f"{name}.csv").write_text("".join(f"{device:#x}\n" for device in ids))
        return "device", "issue", self.product, "--csv", f"{name}.csv", "-o", name

    def files(self, name):
        return {file.stem: file.read_bytes() for file in (self.dir / name).glob("*.lic")}

    def kill_while_issuing(self, name, *command):
        """Returns the licenses that were written before SIGKILL."""
        process = self.cluster.start(*command, cwd=self.dir)
        eventually(lambda: any((self.dir / name).glob("*.lic")))
        process.kill()
        process.wait()
        return self.files(name)
