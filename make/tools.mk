# The programs that a target needs, beyond those of every Linux. `ar` and `strip` come with the C compiler.
# These targets install what is missing as root on Debian, and name all of it otherwise.

BUILD_TOOLS := cargo cc ar
TEST_TOOLS := $(BUILD_TOOLS) strip python3 pip redis-server openssl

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
	@scripts/require.sh $(TEST_TOOLS) git curl node npm webdis chromium chromedriver nginx postgres pgbouncer systemd-analyze shellcheck micromamba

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
