"""The words that run a command as an ordinary user."""

import os

IS_ROOT = os.geteuid() == 0
# The user keeps one capability, to reach the files of a test that root runs.
_FILES = ["--securebits=+no_setuid_fixup", "--inh-caps=+dac_override", "--ambient-caps=+dac_override"]
UNPRIVILEGED = ["setpriv", *(["--reuid=65534", "--regid=65534", "--clear-groups", *_FILES] if IS_ROOT else [])]
