"""The harness that runs the examples of the manual. README.md in this directory explains it."""
