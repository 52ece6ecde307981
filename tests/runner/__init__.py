"""The implementation of scripts/test. The Python modules are its release check."""
