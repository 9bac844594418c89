# The benchmarks of dev/bench/: see docs/reference/benchmarks.md.

##@ Measure

# Only the sections `builds`, `console`, `failure`, `mesh`, `run` and `verdicts` need the CLI, and they need no native module.
comma := ,
BENCH_SECTIONS = $(subst $(comma), ,$(or $(SECTIONS),mesh others))
BENCH_NEEDS = $(if $(filter builds console failure mesh run verdicts,$(BENCH_SECTIONS)),cli) $(if $(filter-out builds console failure mesh run,$(BENCH_SECTIONS)),setup-webdis) \
    $(if $(filter-out builds console failure mesh run verdicts,$(BENCH_SECTIONS)),native)

.PHONY: bench
bench: setup setup-redis build $(BENCH_NEEDS) ## run the benchmarks; SECTIONS=cpu,redis,detached,run,builds,scale,console,failure,mesh,grpc,body,grid,shards,peers,verdicts,growth,memory,callgrind ROUNDS=5 SECONDS_EACH=1 FULL=1 OLD=FILE OLD_COMMAND=FILE STATIC_COMMAND=FILE SUBJECTS=a,b WITHOUT=peer
	@$(if $(filter redis others,$(BENCH_SECTIONS)),scripts/build-releases.sh)
	@cargo build --quiet --locked --profile optimized --package idempotency-bench
	@mkdir -p target/bench; floor() { rustc --edition 2024 --target wasm32-wasip1 --crate-type cdylib -O -C panic=abort -C strip=symbols "$${@:2}" dev/bench/floor/filter.rs -o "target/bench/$$1.wasm"; }; \
	    floor filter_that_does_nothing; floor filter_that_holds --cfg holds; floor filter_that_reads --cfg reads; floor filter_that_calls --cfg calls
	@rustc --edition 2024 --crate-type cdylib -O dev/bench/floor/native.rs -o target/bench/filter_that_does_nothing.so
	@$(WITH_NATIVE) CORE_COSTS="$(TARGET_DIR)/optimized/core_costs" "$(TARGET_DIR)/optimized/bench"

.PHONY: callgrind
callgrind: ## compare the core's instruction counts with the recorded ones
	@scripts/require.sh valgrind
	@cargo build --quiet --locked --profile optimized --package idempotency-bench
	@SECTIONS=callgrind CHECK=1 CORE_COSTS="$(TARGET_DIR)/optimized/core_costs" "$(TARGET_DIR)/optimized/bench"
