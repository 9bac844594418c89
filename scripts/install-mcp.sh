#!/usr/bin/env bash
# Prints a folder for PYTHONPATH with the SDK of the Model Context Protocol, a real client and server for the tests.
exec "$(dirname "${BASH_SOURCE[0]}")/install-from-pypi.sh" mcp 2.4.1
