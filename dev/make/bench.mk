# The benchmarks of dev/bench/: see docs/reference/benchmarks.md.

##@ Measure

comma := ,
BENCH_SECTIONS = $(subst $(comma), ,$(or $(SECTIONS),mesh others))
# These sections need the CLI, and no native module. In seven of them, NEW_COMMAND replaces it.
BENCH_OF_CLI = builds capacity commands console failure instructions marks mesh release run verdicts
BENCH_NEEDS = $(if $(filter $(filter-out $(if $(NEW_COMMAND),capacity commands console failure instructions marks release),$(BENCH_OF_CLI)),$(BENCH_SECTIONS)),cli) \
    $(if $(filter-out $(filter-out verdicts,$(BENCH_OF_CLI)),$(BENCH_SECTIONS)),webdis-tools) \
    $(if $(filter-out $(BENCH_OF_CLI),$(BENCH_SECTIONS)),native)
# The CLI builds the core with other features. In one folder, each build would replace the other's, because the files of a
# `cdylib` have no hash in their names.
BENCH_TARGET_DIR = $(TARGET_DIR)/bench/build
BENCH_BUILD = cargo build --quiet --locked --profile optimized --package idempotency-bench --target-dir "$(BENCH_TARGET_DIR)"
BENCH_RUN = CORE_COSTS="$(BENCH_TARGET_DIR)/optimized/core_costs" "$(BENCH_TARGET_DIR)/optimized/bench"

.PHONY: bench
bench: setup redis-tools build $(BENCH_NEEDS) ## run the benchmarks; SECTIONS=cpu,redis,detached,run,builds,release,scale,console,failure,mesh,grpc,body,grid,shards,peers,verdicts,commands,growth,paths,memory,callgrind,capacity,instructions,marks ROUNDS=5 SECONDS_EACH=1 FULL=1 OLD=FILE OLD_COMMAND=FILE NEW_COMMAND=FILE STATIC_COMMAND=FILE SUBJECTS=a,b WITHOUT=peer
	@$(BENCH_BUILD)
	@mkdir -p target/bench; floor() { rustc --edition 2024 --target wasm32-wasip1 --crate-type cdylib -O -C panic=abort -C strip=symbols "$${@:2}" dev/bench/floor/filter.rs -o "target/bench/$$1.wasm"; }; \
	    floor filter_that_does_nothing; floor filter_that_holds --cfg holds; floor filter_that_reads --cfg reads; floor filter_that_calls --cfg calls
	@rustc --edition 2024 --crate-type cdylib -O dev/bench/floor/native.rs -o target/bench/filter_that_does_nothing.so
	@$(WITH_NATIVE) $(BENCH_RUN)
