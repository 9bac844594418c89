# Linters, and the other checks that are no tests of Cargo.

# These get only a check of their syntax, and every other script gets shellcheck.
EXEMPT_SCRIPTS := .ci/run $(addprefix scripts/,check-profile.sh install-envoy.sh install-prometheus.sh setup-rust.sh test-dist.sh)

# Clippy never runs the module in the CLI, so it doesn't wait for a new one.
EMPTY_MODULE := $(CURDIR)/target/empty.wasm
ANY_MODULE = IDEMPOTENCY_MODULE="$(or $(wildcard $(IDEMPOTENCY_MODULE)),$(EMPTY_MODULE))"

##@ Check

.PHONY: lint
lint: clippy lint-tools lint-modules lint-rustdoc lint-scripts ## run clippy, rustdoc, shellcheck, ruff, mypy and eslint

.PHONY: licences
licences: ## check the licences of the crates that ship against dev/deny.toml
	@scripts/dist.py check-licences

# The parts of other targets, which `make help-all` leaves out.

# What `make test-rest` checks besides its tests. None of it depends on a clock.
CHECKS := compiled-once lint-scripts lint-workflows licences book planted
# These can run beside the tests: they download nothing, and never lock the tests' build folder.
IDLE_CHECKS := fmt-check clippy-apart lint-modules lint-rustdoc

# With the selections of `make test`, and some without the CLI.
.PHONY: compiled-once
compiled-once: build-tests
	@tests/compiled-once.sh '$(WORKSPACE)' '--lib $(addprefix --test ,$(LIBRARY_TESTS))' '--test released' '--test worker' '--test e2e'

# Check the formatting.
.PHONY: fmt-check
fmt-check:
	@scripts/setup-rust.sh
	cargo fmt --check
	cargo fmt --check --manifest-path dev/fuzz/Cargo.toml
	rustfmt --check crates/cli/tests/released/record_memory.rs

# With the tests' selection, it shares their build scripts and procedural macros.
.PHONY: clippy
clippy: any-module
	$(ANY_MODULE) cargo clippy $(WORKSPACE) --all-targets -- -D warnings
	$(ANY_MODULE) cargo clippy $(WORKSPACE) --test '*' -- -D warnings

.PHONY: any-module
any-module:
	@scripts/setup-rust.sh
	@mkdir -p target; [ -f "$(EMPTY_MODULE)" ] || printf '\0asm\1\0\0\0' >"$(EMPTY_MODULE)"

.PHONY: lint-scripts
lint-scripts: lint-tools lint-shell lint-python lint-types lint-javascript

# A folder of their own, so that they can run beside a build of the tests.
clippy-apart lint-modules lint-rustdoc: export CARGO_TARGET_DIR := $(TARGET_DIR)/lint

.PHONY: clippy-apart
clippy-apart: clippy

.PHONY: lint-modules
lint-modules:
	@scripts/setup-rust.sh
	cargo clippy --locked --lib --target wasm32-wasip1 -- -D warnings
	cargo clippy --locked --lib --target wasm32-wasip1 --features test-hooks -- -D warnings
	cargo clippy --locked --package idempotency-native -- -D warnings

.PHONY: lint-rustdoc
lint-rustdoc:
	RUSTDOCFLAGS='-D warnings' cargo doc --locked --no-deps --document-private-items

.PHONY: lint-shell
lint-shell:
	@for script in $(EXEMPT_SCRIPTS); do bash -n "$$script"; done
	shellcheck $(filter-out $(EXEMPT_SCRIPTS),$(wildcard deploy/restart/*.sh deploy/run/healthcheck examples/compose/*.sh scripts/*.sh tests/*.sh tests/systemd/guest/*.sh crates/cli/tests/install/stand-ins/*))
	shellcheck --shell bash examples/clients/*.sh

.PHONY: lint-python
lint-python:
	"$$(scripts/tool.sh ruff)/bin/ruff" check --config dev/ruff.toml --no-cache crates deploy dev examples scripts tests

.PHONY: lint-types
lint-types:
	PYTHONPATH=$$(scripts/tool.sh mypy) python3 -m mypy --strict --cache-dir /dev/null scripts/book.py scripts/dist_*.py scripts/precompiled_envoy.py scripts/run.py examples/service.py examples/payments/*.py examples/compose/shop/*.py
	PYTHONPATH=$$(scripts/tool.sh mypy) python3 -m mypy --strict --ignore-missing-imports --allow-untyped-decorators --cache-dir /dev/null \
	    $(wildcard $(patsubst %,examples/%/*.py,grpc streams web webhooks))
	PYTHONPATH=$$(scripts/tool.sh mypy) python3 -m mypy --strict --cache-dir /dev/null tests/systemd
	PYTHONPATH=$$(scripts/tool.sh mypy) python3 -m mypy --strict --cache-dir /dev/null tests/containers
	@# They import intent.py, which this check leaves out.
	PYTHONPATH=$$(scripts/tool.sh mypy) python3 -m mypy --strict --ignore-missing-imports --follow-imports skip --cache-dir /dev/null \
	    examples/clients/pay.py examples/clients/with_*.py

.PHONY: lint-javascript
lint-javascript:
	modules=$$(scripts/tool.sh eslint); NODE_PATH=$$modules "$$modules/.bin/eslint" --config dev/eslint.config.cjs crates dev examples scripts tests

.PHONY: lint-workflows
lint-workflows:
	"$$(scripts/tool.sh actionlint)/actionlint" .github/workflows/*.yml

# Check that Envoy accepts the configurations in envoy/.
.PHONY: validate
validate: setup build
	@envoy=$$(scripts/tool.sh envoy); \
	for config in $(filter-out envoy/native.yaml,$(wildcard envoy/*.yaml envoy/recipes/*.yaml)); do \
	    said=$$(REDIS_PASSWORD=unused "$$envoy" --mode validate -c "$$config" -l warning 2>&1) || { echo "$$said" >&2; exit 1; }; \
	    echo "$$config is valid"; \
	done

.PHONY: validate-native
validate-native: setup build-tests
	@$(WITH_NATIVE_HOOKS) "$$(scripts/tool.sh envoy)" --mode validate -c envoy/native.yaml -l warning

# Check that each planted bug fails the tests.
.PHONY: planted
planted:
	@tests/planted-bugs.sh
