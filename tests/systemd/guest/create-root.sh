#!/bin/bash
# Mounts a root file system in memory at $1, with the host's programs, but only the units that the test needs.
set -euo pipefail
mount -t tmpfs -o mode=755 tmpfs "$1"
cd "$1"

mkdir -p dev mnt opt proc root run srv sys var/lib var/log/journal
install -d -m 1777 tmp var/tmp
install -d -o redis -g redis var/{lib,log}/redis
install -d -o postgres -g postgres var/{lib,log}/postgresql
ln -s usr/{bin,sbin,lib,lib64} .
ln -s ../run var/run

for folder in etc usr; do
    mkdir -p "$folder" "layers/$folder"/{upper,work}
    mount -t overlay -o "lowerdir=/$folder,upperdir=layers/$folder/upper,workdir=layers/$folder/work" overlay "$folder"
done

# Hide the host's own services and their settings.
for folder in etc/{systemd,postgresql,redis,envoy-idempotency} usr/local usr/lib/systemd/system{,-generators,-shutdown}; do
    mkdir -p "$folder"
    mount -t tmpfs -o mode=755 tmpfs "$folder"
done
mkdir -p etc/systemd/system usr/local/bin
rm -f etc/machine-id usr/bin/envoy
systemd-id128 new >etc/machine-id

units=usr/lib/systemd/system
cp -a /$units/{*.target,dbus.{service,socket},systemd-journald.{service,socket},systemd-{journal-flush,reboot}.service} $units/
cp -a /$units/redis-server.service $units/
mkdir $units/basic.target.wants
ln -s ../{dbus,systemd-journald,systemd-journal-flush}.service $units/basic.target.wants/
