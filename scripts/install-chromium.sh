#!/usr/bin/env bash
# Prints the path of a chromedriver. Installs Debian's Chromium where that needs no question; says how otherwise.
set -euo pipefail

packages=(chromium chromium-driver fonts-dejavu-core)
if ! command -v chromedriver >/dev/null || ! command -v chromium >/dev/null; then
    if [ "$(id -u)" -eq 0 ] && command -v apt-get >/dev/null; then
        echo 'installing chromium' >&2
        apt-get update -qq >&2
        DEBIAN_FRONTEND=noninteractive apt-get install -y -qq --no-install-recommends "${packages[@]}" >&2
    else
        echo "chromium or its driver is missing: install them (Debian: sudo apt-get install ${packages[*]})" >&2
        exit 1
    fi
fi
command -v chromedriver
