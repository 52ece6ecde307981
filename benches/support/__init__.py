"""Load generators and brokers that only benchmarks need. The rest is in tests/harness."""

# Allocators give memory back to the system for so long after it was freed.
SETTLE_S = 12
