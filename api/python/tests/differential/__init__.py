"""Plays the same generated traces against the Python and the Rust SDK, and compares their decisions."""
