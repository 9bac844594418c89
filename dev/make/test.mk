# Which tests each target runs: see docs/dev/testing.md.

# With one selection of packages and features, Cargo compiles each dependency once for all tests.
WORKSPACE := --locked --workspace --features idempotency-native/test-hooks
# A developer's own store and secrets must not reach a script or a library in a test.
WITHOUT_OWN_STORE := env $(addprefix -u ,IDEMPOTENCY_STORE_URL IDEMPOTENCY_REDIS_URL IDEMPOTENCY_STORE_TOKEN REDIS_PASSWORD PGPASSWORD)
CARGO_TEST := $(WITHOUT_OWN_STORE) cargo test $(WORKSPACE)

# The test targets that need neither Envoy nor the CLI, and those of `make test`, which needs no cargo-nextest. The later
# tiers are profiles in .config/nextest.toml.
LIBRARY_TESTS := complexity config corpus deploy documents layers observability project redis_store store_contract worker \
    grpc transport settings check add_filter yaml verify table redis replicas service sql_contract
FIRST_TESTS := $(LIBRARY_TESTS) guarantees released
# Tests are chosen by their target or their module, never by their own names.
# The tests in these modules wait for `make test-rest`: they need another program, or have a large size.
WITH_OTHER_PROGRAM := git:: postgres:: systemd::
LARGE := large:: model::late:: model::search:: model::mistakes::
LATER := $(WITH_OTHER_PROGRAM) $(LARGE)
LIBRARY_TEST := $(CARGO_TEST) --quiet --no-fail-fast --lib $(addprefix --test ,$(LIBRARY_TESTS))

# Without these, each test program would call make to bring the modules up to date.
export IDEMPOTENCY_WASM ?= $(IDEMPOTENCY_MODULE)
export IDEMPOTENCY_TEST_WASM ?= $(CURDIR)/target/test-hooks/idempotency.wasm
WITH_NATIVE := ENVOY_DYNAMIC_MODULES_SEARCH_PATH="$${ENVOY_DYNAMIC_MODULES_SEARCH_PATH:-$(CURDIR)/dist}"
WITH_NATIVE_HOOKS := ENVOY_DYNAMIC_MODULES_SEARCH_PATH="$(CURDIR)/target/test-hooks"
# An Envoy that needn't compile today's module, or the others that are named.
with_precompiled = ENVOY_PATH=$$(scripts/precompiled_envoy.py "$(IDEMPOTENCY_WASM)" $(1))
WITH_PRECOMPILED := $(call with_precompiled)
WITH_PRECOMPILED_HOOKS := $(call with_precompiled,"$(IDEMPOTENCY_TEST_WASM)")
RELEASED_MODULE := $(CURDIR)/target/released/0.12.0/idempotency.wasm
WITH_PRECOMPILED_RELEASE := $(call with_precompiled,"$(RELEASED_MODULE)")
# Tests that wait for processes leave cores idle, so two of them run for each core.
export RUST_TEST_THREADS ?= $(shell echo $$(($$(nproc 2>/dev/null || echo 1) * 2)))

# The end-to-end tests that need one of the two builds.
SKIP_WASM_ONLY := --skip wasm_only::
NATIVE_ONLY := native_only:: redis::replicas::

TRANSITIONS := $(CARGO_TEST) --test main -- transitions::under_load:: --nocapture

##@ Test against a cluster or a release

.PHONY: cluster-test
cluster-test: ONLY_SOME_CASES = $(filter --only%,$(ARGS))
cluster-test: ## follow the guides on a cluster with Istio or Envoy Gateway; CONTEXT=NAME ARGS='sidecar gateway', see docs/dev/testing.md
	@[ '$(origin CONTEXT)' = 'command line' ] && [ -n '$(CONTEXT)' ] || { echo 'usage: make cluster-test CONTEXT=NAME, with the context of a test cluster' >&2; exit 2; }
	@scripts/require.sh python3 curl git openssl skopeo helm kubectl
	@$(if $(IMAGES),,$(MAKE) images)
	@$(if $(RELEASED)$(ONLY_SOME_CASES),,$(MAKE) $(RELEASED_IMAGES))
	@python3 -B tests/cluster/main.py --context '$(CONTEXT)' --images '$(or $(IMAGES),dist/images)' \
	    $(if $(ONLY_SOME_CASES),,--released '$(or $(RELEASED),$(RELEASED_IMAGES))') $(ARGS)

# The chart and the images of 0.12.0. They are built outside the checkout, whose .cargo/config.toml Cargo would apply.
RELEASED_IMAGES := target/released-images-0.12.0
$(RELEASED_IMAGES):
	source=$$(mktemp -d); trap 'rm -rf "$$source"' EXIT; git archive 9daf6dd6 | tar --extract --directory "$$source"; \
	env -u IDEMPOTENCY_MODULE -u MAKEFLAGS make -C "$$source" images; mkdir -p target; mv "$$source/dist/images" $@

.PHONY: compat
compat: compat-tools setup build ## run the newest release beside today's build, upgrade it, and roll back
	@scripts/require.sh curl
	@scripts/build-releases.sh
	@$(WITH_PRECOMPILED_RELEASE) $(CARGO_TEST) --test compat -- $(ARGS)
	@$(if $(ARGS),,$(WITH_PRECOMPILED_RELEASE) TRANSITIONS_OLD_MODULE=$(RELEASED_MODULE) $(TRANSITIONS))
	@$(if $(ARGS),,$(WITH_PRECOMPILED_RELEASE) IDEMPOTENCY_WASM=$(RELEASED_MODULE) $(CARGO_TEST) --test mesh -- backstop:: losses:: --skip dry_run::)

##@ Test for longer

.PHONY: chaos
chaos: chaos-tools setup build build-test-hooks build-tests ## break and overload real processes; MINUTES=10 SEED=…
	@scripts/require.sh curl
	CHAOS_MINUTES=$(or $(MINUTES),10) CHAOS_SEED=$(SEED) $(CARGO_TEST) --test e2e -- storms:: --nocapture --test-threads 1
	for host in wasm native; do \
	    $(WITH_NATIVE_HOOKS) IDEMPOTENCY_HOST=$$host OVERLOAD_MINUTES=$(or $(MINUTES),10) OVERLOAD_SEED=$(SEED) \
	        $(CARGO_TEST) --test e2e -- overload::storm:: --nocapture; \
	done
	HISTORY_MINUTES=$(or $(MINUTES),10) HISTORY_SEED=$(SEED) $(CARGO_TEST) --test main -- history:: --nocapture --test-threads 1
	TRANSITIONS_MINUTES=$(or $(MINUTES),10) TRANSITIONS_SEED=$(or $(SEED),$$(date +%s)) $(TRANSITIONS)

.PHONY: fuzz
fuzz: fuzz-tools ## look for inputs that break a parser; TARGET=resp SECONDS=20 RUNS=…
	@nice scripts/fuzz.sh "$(or $(SECONDS),$(SECONDS_PER_TARGET),20)" "$(TARGET)"

# One of each minor version that is maintained or was lately; 1.38.3 of the Python package has no V8.
VERSIONS ?= 1.36.4 1.37.0 1.38.2 1.39.3 1.40.2

.PHONY: e2e-matrix
e2e-matrix: matrix-tools setup setup-prometheus build build-test-hooks ## run the e2e tests on several versions of Envoy; VERSIONS=…
	@$(WITH_NATIVE) scripts/e2e-matrix.sh $(VERSIONS) -- $(addprefix --skip ,overload:: $(NATIVE_ONLY)) $(ARGS)

.PHONY: clients
clients: client-tools setup build build-test-hooks ## run the client guide's code, also in Go and Java (installs what is missing)
	GO_PATH=$$(scripts/tool.sh go) JAVAC_PATH=$$(command -v javac) $(CARGO_TEST) --test e2e client_guide

# The clock's thread never ends.
.PHONY: native-miri
native-miri: miri-tools ## run Miri over the native module's `unsafe` code, with rustup's nightly; ARGS=NAME
	@rustup run nightly cargo --version >/dev/null 2>&1 || rustup toolchain install nightly --profile minimal --component miri,rust-src
	rustup component add --toolchain nightly miri rust-src
	MIRIFLAGS='-Zmiri-ignore-leaks -Zmiri-permissive-provenance' cargo +nightly miri test --locked --package idempotency-native --lib -- $(ARGS)

.PHONY: native-asan
native-asan: asan-tools setup setup-prometheus build build-test-hooks ## run the e2e tests with the native module under AddressSanitizer; ARGS=NAME
	@ENVOY_PATH=$$(scripts/tool.sh envoy) IDEMPOTENCY_HOST=native scripts/asan.sh $(CARGO_TEST) --test e2e -- --skip overload:: $(ARGS) $(SKIP_WASM_ONLY)

# The parts of other targets, which `make help-all` leaves out.

# For the workflow cluster-test.
.PHONY: kind-cluster
kind-cluster:
	scripts/kind-cluster.sh

.PHONY: small-tests
small-tests:
	@$(LIBRARY_TEST) -- $(addprefix --skip ,$(LATER))

.PHONY: first-story
first-story:
	@ENVOY_PATH=$$(scripts/tool.sh envoy) ONCE=1 PORT=0 scripts/run.py

.PHONY: guarantees-test
guarantees-test:
	$(CARGO_TEST) --quiet --test guarantees

.PHONY: released-test
released-test:
	$(WITH_PRECOMPILED) $(CARGO_TEST) --quiet --test released -- $(addprefix --skip ,$(LATER))

# A build that competes with a test could make it miss a deadline, so the linters get only idle cores.
.PHONY: test-rest
test-rest: full-tools setup build
	@$(MAKE_PARTS) build-test-hooks build-tests $(OTHER_TESTS) $(CHECKS) --idle $(IDLE_CHECKS)

# cargo-nextest runs each test in a process of its own, and those of all test programs side by side.
NEXTEST = $(WITHOUT_OWN_STORE) "$$(scripts/tool.sh cargo-nextest)/cargo-nextest" nextest run $(WORKSPACE) --lib --bin idempotency --test '*' --test-threads $(or $(NEXTEST_THREADS),$(RUST_TEST_THREADS))
NOT_FIRST = not (kind(lib) | kind(cdylib) $(foreach name,$(FIRST_TESTS),| binary(=$(name)))) $(foreach name,$(LATER),| test($(name)))

# Each test that `make test` leaves out, once, but for the longest.
OTHER_TESTS := doc-test validate validate-native story on-precompiled on-unchanged-envoy

# The examples in doc comments, which cargo-nextest can't run.
.PHONY: doc-test
doc-test: build-tests
	$(CARGO_TEST) --quiet --doc

# Otherwise Python may compile a sample service's framework again at each start.
on-precompiled: export PYTHONPYCACHEPREFIX := $(CURDIR)/target/pycache
on-precompiled: export PYTHONDONTWRITEBYTECODE :=
# Many of these tests wait for a lease or a restart, so one more of them runs.
on-precompiled: NEXTEST_THREADS = $$(($(RUST_TEST_THREADS) + 1))

.PHONY: on-precompiled
on-precompiled: setup setup-prometheus build-test-hooks build-tests
	$(WITH_NATIVE_HOOKS) $(WITH_PRECOMPILED_HOOKS) $(NEXTEST) --profile precompiled -E '$(NOT_FIRST)'

.PHONY: on-unchanged-envoy
on-unchanged-envoy: setup setup-prometheus build-test-hooks build-tests
	$(WITH_NATIVE_HOOKS) $(NEXTEST) --profile unchanged-envoy

# The longest tests, and some tests again: behind a body reader, on the native module, on both builds at once, and on an unchanged Envoy.
.PHONY: test-repeats
test-repeats: repeat-tools e2e-reader repeat-on-native
	$(WITH_NATIVE_HOOKS) $(WITH_PRECOMPILED_HOOKS) $(NEXTEST) --profile longest
	$(WITH_NATIVE_HOOKS) IDEMPOTENCY_HOST=native $(CARGO_TEST) --test e2e -- overload:: --test-threads 1
	$(WITH_NATIVE_HOOKS) $(NEXTEST) --profile repeat-unchanged

.PHONY: e2e-reader
e2e-reader: setup redis-tools build build-test-hooks
	IDEMPOTENCY_BODY=reader $(NEXTEST) --profile repeat-reader
	IDEMPOTENCY_BODY=reader-apart $(CARGO_TEST) --test e2e -- chaos::storms::

.PHONY: repeat-on-native
repeat-on-native: setup redis-tools build-test-hooks build-tests
	$(WITH_NATIVE_HOOKS) $(WITH_PRECOMPILED_HOOKS) IDEMPOTENCY_HOST=native $(NEXTEST) --profile repeat-native
	$(WITH_NATIVE_HOOKS) $(WITH_PRECOMPILED_HOOKS) IDEMPOTENCY_HOST=mixed $(NEXTEST) --profile repeat-mixed

# Build target/test-hooks/idempotency.wasm: the filter with fault injection.
.PHONY: build-test-hooks
build-test-hooks:
	@scripts/setup-rust.sh
	$(WASM_BUILD) --profile test-hooks --features test-hooks --target-dir target/hooks-build
	@scripts/install-wasm.sh target/hooks-build/wasm32-wasip1/test-hooks/idempotency.wasm target/test-hooks/idempotency.wasm

# Build all tests, and target/test-hooks/libidempotency.so: the native module with fault injection.
.PHONY: build-tests
build-tests: build
	cargo build $(WORKSPACE) --lib --tests --bin demo
	@install -C -D -m 0644 "$(TARGET_DIR)/debug/libidempotency_native.so" target/test-hooks/libidempotency.so

# Build only that module, for a plain `cargo test`.
.PHONY: build-native-hooks
build-native-hooks:
	cargo build --locked --package idempotency-native --features test-hooks --target-dir target/hooks-build
	@install -C -D -m 0644 target/hooks-build/debug/libidempotency_native.so target/test-hooks/libidempotency.so
