#!/usr/bin/env bash
# Makes sure that these programs are on PATH. As root on Debian it installs those that are missing; otherwise it names them all.
#
#   scripts/require.sh redis-server openssl
#
# It uses only bash itself until it installs, so it works with any PATH.
set -euo pipefail

# Debian's packages, where they don't have the program's name.
declare -A packages=(
    [apache2]=apache2-bin
    [ar]=binutils [readelf]=binutils [strip]=binutils
    [c++]=g++
    [cc]='gcc libc6-dev'
    [chromedriver]=chromium-driver
    [chromium]='chromium fonts-dejavu-core'
    [cmp]=diffutils
    [dbus-daemon]=dbus
    [debugfs]=e2fsprogs
    [find]=findutils
    [ip]=iproute2
    [pip]=python3-pip
    [postgres]=postgresql
    [qemu-aarch64-static]=qemu-user-static
    [qemu-img]=qemu-utils
    [redis-cli]=redis-tools
    [chrt]=util-linux [nsenter]=util-linux [setarch]=util-linux [setpriv]=util-linux [unshare]=util-linux
    [systemctl]=systemd [systemd-analyze]=systemd
    [venv]=python3-venv
)
# What Debian doesn't have, or not in a version that will do.
declare -A sources=(
    [cargo]='Rust, from https://rustup.rs'
    [docker]='from https://docs.docker.com/engine/install/'
    [helm]='in the folder that "scripts/tool.sh kubernetes" prints'
    [javac]='Java 25, from https://adoptium.net'
    [kubectl]='in the folder that "scripts/tool.sh kubernetes" prints'
    [micromamba]='from https://mamba.readthedocs.io'
    [node]='Node.js 26, from https://nodejs.org'
    [npm]='a part of Node.js 26, from https://nodejs.org'
    [rustup]='from https://rustup.rs'
)

is_present() {
    case $1 in
        # Only root has sbin on its PATH.
        apache2 | debootstrap | debugfs | haproxy | nginx | pgbouncer) PATH=$PATH:/usr/sbin:/sbin command -v "$1" >/dev/null ;;
        postgres) compgen -G '/usr/lib/postgresql/*/bin/postgres' >/dev/null || command -v postgres >/dev/null ;;
        php-fpm) compgen -G '/usr/sbin/php-fpm*' >/dev/null || command -v php-fpm >/dev/null ;;
        pip) python3 -m pip --version >/dev/null 2>&1 ;;
        venv) python3 -c 'import ensurepip' 2>/dev/null ;;
        *) command -v "$1" >/dev/null ;;
    esac
}

missing=() others=() wanted=()
for program in "$@"; do
    if is_present "$program"; then
        continue
    elif [ -n "${sources[$program]:-}" ]; then
        others+=("$program: ${sources[$program]}")
    else
        read -ra names <<<"${packages[$program]:-$program}"
        [[ " ${wanted[*]} " == *" ${names[*]} "* ]] || wanted+=("${names[@]}")
    fi
    missing+=("$program")
done
[ "${#missing[@]}" -gt 0 ] || exit 0

if [ "${#others[@]}" -eq 0 ] && [ "$EUID" -eq 0 ] && command -v apt-get >/dev/null; then
    echo "installing ${wanted[*]}" >&2
    apt-get update -qq >&2
    if [[ " ${wanted[*]} " == *" postgresql "* ]]; then
        # The tests start their own servers, so the package need not create and start one.
        mkdir -p /etc/postgresql-common/createcluster.d
        echo 'create_main_cluster = false' >/etc/postgresql-common/createcluster.d/no-main-cluster.conf
    fi
    DEBIAN_FRONTEND=noninteractive exec apt-get install -y -qq --no-install-recommends "${wanted[@]}" >&2
fi
echo "These programs are missing: ${missing[*]}" >&2
[ "${#wanted[@]}" -eq 0 ] || echo "  on Debian or Ubuntu: sudo apt-get install ${wanted[*]}" >&2
[ "${#others[@]}" -eq 0 ] || printf '  %s\n' "${others[@]}" >&2
exit 1
