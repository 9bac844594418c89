#!/usr/bin/env bash
# Prints a folder for PYTHONPATH with Stripe's SDK, a real client for the tests.
exec "$(dirname "${BASH_SOURCE[0]}")/install-from-pypi.sh" stripe 17.2.0
