"""The real servers of tests/system/bridge_faults.py, each behind a link that can fail."""
