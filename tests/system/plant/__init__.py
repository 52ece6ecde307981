"""The parts of the soak test: a production site, its clients, its faults, and the checks."""
