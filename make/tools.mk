# The programs that a target needs, beyond those of every Linux. `ar` and `strip` come with the C compiler.
# These targets install what is missing as root on Debian, and name all of it otherwise.

BUILD_TOOLS := cargo cc ar
TEST_TOOLS := $(BUILD_TOOLS) strip python3 pip redis-server openssl
# micromamba installs cargo-deny, for the licences.
DIST_TOOLS := $(BUILD_TOOLS) python3 pip micromamba
E2E_TOOLS := $(TEST_TOOLS) curl node npm webdis micromamba
DATABASE_TOOLS := postgres pgbouncer
NAMESPACE_TOOLS := unshare mount
PROXY_TOOLS := nginx apache2 php-fpm caddy haproxy

.PHONY: run-tools
run-tools:
	@scripts/require.sh $(BUILD_TOOLS) python3 $(if $(ENVOY_PATH),,pip)

.PHONY: image-tools
image-tools:
	@scripts/require.sh $(BUILD_TOOLS) python3 pip

.PHONY: test-tools
test-tools:
	@scripts/require.sh $(TEST_TOOLS)

.PHONY: full-tools
full-tools:
	@scripts/require.sh $(E2E_TOOLS) $(DATABASE_TOOLS) $(NAMESPACE_TOOLS) $(PROXY_TOOLS) git chromium chromedriver chrt systemd-analyze shellcheck

# For the parts of `make release-check`.

.PHONY: advisory-tools
advisory-tools:
	@scripts/require.sh cargo micromamba

.PHONY: dist-tools
dist-tools:
	@scripts/require.sh $(DIST_TOOLS)

.PHONY: dist-test-tools
dist-test-tools:
	@scripts/require.sh $(DIST_TOOLS) git venv skopeo debootstrap debugfs qemu-img qemu-aarch64-static

.PHONY: install-test-tools
install-test-tools:
	@scripts/require.sh $(BUILD_TOOLS) python3 pip git

.PHONY: systemd-test-tools
systemd-test-tools:
	@scripts/require.sh $(if $(COMMAND),,$(BUILD_TOOLS)) $(NAMESPACE_TOOLS) python3 pip curl redis-server postgres systemctl dbus-daemon ip nsenter setpriv

.PHONY: containers-test-tools
containers-test-tools:
	@scripts/require.sh docker python3 curl openssl

.PHONY: compat-tools
compat-tools:
	@scripts/require.sh $(TEST_TOOLS) postgres git micromamba

.PHONY: repeat-tools
repeat-tools:
	@scripts/require.sh $(E2E_TOOLS) $(DATABASE_TOOLS) $(NAMESPACE_TOOLS)

.PHONY: matrix-tools
matrix-tools:
	@scripts/require.sh $(E2E_TOOLS) $(NAMESPACE_TOOLS)

.PHONY: fuzz-tools
fuzz-tools:
	@scripts/require.sh $(BUILD_TOOLS) c++

.PHONY: miri-tools
miri-tools:
	@scripts/require.sh $(BUILD_TOOLS) rustup

.PHONY: asan-tools
asan-tools:
	@scripts/require.sh $(E2E_TOOLS) gcc setarch

.PHONY: client-tools
client-tools:
	@scripts/require.sh $(TEST_TOOLS) curl node npm javac

.PHONY: chaos-tools
chaos-tools:
	@scripts/require.sh $(TEST_TOOLS) $(DATABASE_TOOLS)

# For single programs.

.PHONY: setup-redis
setup-redis:
	@scripts/require.sh redis-server

.PHONY: setup-webdis
setup-webdis:
	@scripts/require.sh webdis

.PHONY: setup-node
setup-node:
	@scripts/require.sh node npm

.PHONY: setup-chromium
setup-chromium:
	@scripts/require.sh chromium chromedriver

# Unpack Debian's prometheus into .tools/ if it is missing (installs nothing, starts no service).
.PHONY: setup-prometheus
setup-prometheus:
	@prometheus=$$(scripts/tool.sh prometheus) && echo "Prometheus: $$prometheus"
