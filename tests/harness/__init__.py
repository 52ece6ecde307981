"""Support for system tests and benchmarks, with the standard library only.

Its users run as modules, such as `python3 -m tests.system.chart`. tests/system/run and scripts/benchmarks do that from
any directory.
"""

import os
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
TARGET = Path(os.environ.get("CARGO_TARGET_DIR", ROOT / "target"))
TIMEOUT_S = 60
