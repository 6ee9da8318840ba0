"""Compares the time and memory of importing 10,000 and 100,000 subscriptions.

cargo build --release -p trine-portal
TRINE_BIN=target/release/trine pytest -qs portal/benches/import_sales.py
"""

import os
import time
import uuid
from datetime import date, timedelta

import pytest
from portal_fixtures import Portal

pytest_plugins = ["portal_fixtures"]


@pytest.mark.parametrize("rows", [10_000, 100_000])
def test_import(tmp_path, new_database, rows):
    paid = date.today() + timedelta(days=200)
    with open(tmp_path / "sales.csv", "w") as file:
        print("key,customer,customer_reference,item,seats,paid_through", file=file)
        for row in range(rows):
            print(f"{uuid.uuid4()},Customer {row // 2},{row // 2},CAD,5,{paid}", file=file)
    with Portal(tmp_path, new_database()) as portal:
        portal.api.product(item="CAD", defaults={"subscription": "anniversary"})
        command, began = [*portal.command, "import-sales", file.name], time.monotonic()
        _, status, usage = os.wait4(os.posix_spawn(command[0], command, {"RUST_LOG": "warn"}), 0)
        print(f"{rows} rows: {time.monotonic() - began:.1f} s, {usage.ru_maxrss >> 10} MiB at most")
        print(f"{usage.ru_utime + usage.ru_stime:.1f} s of CPU time")
        assert status == 0 and str(rows) in portal.sql("SELECT COUNT(*) FROM tickets")
