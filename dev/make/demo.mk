# The stories of dev/demo/.

DEMO_BUILD ?= --locked --package idempotency-demo --package idempotency-cli
DEMO := $(WITH_NATIVE) "$(TARGET_DIR)/debug/demo"

##@ See more

.PHONY: demo
demo: run-tools setup build-demo $(NATIVE_IF_ASKED) ## run the longer story, with a crash and clients that leave; PORT=… ONCE=1
	@$(DEMO)

.PHONY: console
console: run-tools redis-tools setup build-demo $(NATIVE_IF_ASKED) ## show the console on the demo's data, with a failed charge to resolve; ONCE=1
	@$(DEMO) console

.PHONY: build-demo
build-demo: build
	@cargo build $(DEMO_BUILD) --bin demo --bin idempotency

# Run each story of one Envoy once, with the dependencies that the tests have built.
.PHONY: story
story:
	@$(MAKE) run demo console ONCE=1 DEMO_BUILD='$(WORKSPACE) --lib --tests'
