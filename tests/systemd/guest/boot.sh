#!/bin/bash
# Becomes systemd in the root file system $1. machine.py starts this as the first process of new namespaces.
set -euo pipefail
[ $$ -eq 1 ] || { echo 'boot.sh must be the first process of a PID namespace' >&2; exit 1; }
cd "$1"

# No namespace separates most of the kernel's settings, so they are read-only.
mount -t proc proc proc
mount --bind -o ro proc/sys proc/sys
mount -t sysfs sysfs sys
mount -o remount,bind,ro sys
mount -t cgroup2 cgroup2 sys/fs/cgroup
mount -t tmpfs -o mode=755 tmpfs run

mount -t tmpfs -o mode=755 tmpfs dev
cp -a /dev/{null,zero,full,random,urandom,tty} dev/
mkdir dev/pts
mount -t devpts -o newinstance,ptmxmode=666 devpts dev/pts
ln -s pts/ptmx dev/ptmx

pivot_root . mnt
umount --lazy /mnt
# systemd passes credentials by mounts that must propagate. The host's mounts are gone by now.
mount --make-rshared /

# Without CAP_SYS_BOOT, systemd ends a reboot by exiting.
exec setpriv --bounding-set -sys_boot,-sys_module,-sys_time,-sys_rawio,-syslog,-audit_control,-audit_read,-audit_write \
    env container=systemd-test /lib/systemd/systemd --unit=multi-user.target
