# The programs that a target needs, beyond those of every Linux. `ar` and `strip` come with the C compiler.
# scripts/require.sh installs what is missing as root on Debian, and names all of it otherwise.

BUILD_TOOLS := cargo cc ar
TEST_TOOLS := $(BUILD_TOOLS) strip python3 pip redis-server openssl
# micromamba installs cargo-deny, for the licences.
DIST_TOOLS := $(BUILD_TOOLS) python3 pip micromamba
E2E_TOOLS := $(TEST_TOOLS) curl node npm webdis micromamba
DATABASE_TOOLS := postgres pgbouncer
NAMESPACE_TOOLS := unshare mount
PROXY_TOOLS := nginx apache2 php-fpm caddy haproxy

run-tools = $(BUILD_TOOLS) python3 $(if $(ENVOY_PATH),,pip)
image-tools = $(BUILD_TOOLS) python3 pip
test-tools = $(TEST_TOOLS)
full-tools = $(E2E_TOOLS) $(DATABASE_TOOLS) $(NAMESPACE_TOOLS) $(PROXY_TOOLS) git chromium chromedriver chrt systemd-analyze shellcheck
advisory-tools = cargo micromamba
dist-tools = $(DIST_TOOLS)
dist-test-tools = $(DIST_TOOLS) git venv skopeo debootstrap debugfs qemu-img qemu-aarch64-static
install-test-tools = $(BUILD_TOOLS) python3 pip git
systemd-test-tools = $(if $(COMMAND),,$(BUILD_TOOLS)) $(NAMESPACE_TOOLS) python3 pip curl redis-server postgres systemctl dbus-daemon ip nsenter setpriv
containers-test-tools = docker python3 curl openssl
compat-tools = $(TEST_TOOLS) postgres git micromamba
repeat-tools = $(E2E_TOOLS) $(DATABASE_TOOLS) $(NAMESPACE_TOOLS)
matrix-tools = $(E2E_TOOLS) $(NAMESPACE_TOOLS)
fuzz-tools = $(BUILD_TOOLS) c++
miri-tools = $(BUILD_TOOLS) rustup
asan-tools = $(E2E_TOOLS) gcc setarch
client-tools = $(TEST_TOOLS) curl node npm javac
chaos-tools = $(TEST_TOOLS) $(DATABASE_TOOLS)
lint-tools = shellcheck python3 pip node npm
redis-tools = redis-server
webdis-tools = webdis

# `make NAME-tools` requires the programs in the variable of that name.
%-tools:
	@scripts/require.sh $(or $($@),$(error dev/make/tools.mk has no list $@))

# Unpack Debian's prometheus into .tools/ if it is missing (installs nothing, starts no service).
.PHONY: setup-prometheus
setup-prometheus:
	@prometheus=$$(scripts/tool.sh prometheus) && echo "Prometheus: $$prometheus"
