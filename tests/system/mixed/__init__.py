"""The parts of tests/system/mixed_flock.py."""
