# The files that are made from others, and committed.

##@ Regenerate

.PHONY: configurations
configurations: ## the files of envoy/, deploy/helm/ and scripts/story/, from crates/envoy/templates
	UPDATE_CONFIGURATIONS=1 $(CARGO_TEST) --test deploy configurations::

.PHONY: reference
reference: any-module ## the pages on commands, settings, findings, metrics and refusals, from the code
	$(ANY_MODULE) UPDATE_REFERENCE=1 $(CARGO_TEST) --test reference

.PHONY: native-profile
native-profile: setup redis-tools build ## the profile that guides the compiler in `make native`; installs rustup's llvm-tools
	rustup component add llvm-tools
	CARGO_TARGET_DIR=target/profile scripts/build-native.sh target/profile/libidempotency.so --instrumented
	@$(BENCH_BUILD)
	@rm -f target/profile/*.profraw
	ENVOY_DYNAMIC_MODULES_SEARCH_PATH="$(CURDIR)/target/profile" \
	    LLVM_PROFILE_FILE="$(CURDIR)/target/profile/%p.profraw" SECTIONS=training ROUNDS=1 CHECK=1 $(BENCH_RUN)
	"$$(rustc --print target-libdir)/../bin/llvm-profdata" merge --sparse --output crates/native/module/profile.profdata target/profile/*.profraw

.PHONY: released-fixtures
released-fixtures: setup redis-tools build ## the missing fixtures in crates/cli/tests/released/, with the newest release
	@scripts/build-releases.sh
	@RECORD_RELEASED=1 $(CARGO_TEST) --test released -- $(ARGS)
