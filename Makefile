# Every target installs what it needs, can be repeated, and writes only below .build and the cache (tests/README.md),
# and the extension into the server that PG_CONFIG names.
#
#   PG_CONFIG       the server to use; default: for install and package, the one that the system has or offers, and otherwise a private copy of it
#   SIZE            ci or full: the size of tests and benchmarks; default ci
#   NAME            the benchmark that make bench runs; default tpch
#   ARGS            further arguments of a benchmark, such as --queries 1,6 (--help lists them)
#   TESTS           files or folders to which make test-all and make test-full are limited
#   JOB             names or patterns of the jobs to which make test-all is limited; list lists them
#   OROCHI_TEST_18  1: make test runs the tests of tests/ on PostgreSQL 18 built with assertions, and those of tests/every_major.txt on PG_CONFIG's server;
#                   0: all on PG_CONFIG's server. Default 1, or 0 if PG_CONFIG is set
ifndef PG_CONFIG
OROCHI_TEST_18 ?= 1
endif
SIZE ?= ci
export OROCHI_SIZE := $(SIZE)
MAJOR ?= 18
pg18 := $(CURDIR)/.build/pg18/bin/pg_config

.DEFAULT_GOAL := help
.PHONY: $(shell sed -nE 's/^([a-z-]+):.*/\1/p' $(firstword $(MAKEFILE_LIST)))

everyday := demo psql stop cluster install package test test-all check-unit lint bench help-all
describe = sed -nE 's/^($(1)):.*\#\# (.*)/  make \1\t\2/p' $(firstword $(MAKEFILE_LIST)) | expand -t 30

help: ## list the everyday targets
	@for target in $(everyday); do $(call describe,'$$target'); done

help-all: ## also list the targets for release checks
	@$(call describe,[a-z-]+)

demo: ## start a private server with real data and show what Orochi does
	@scripts/demo

psql: ## connect to the demo's server
	@scripts/server psql

stop: ## stop the demo's server and remove its data
	@scripts/server stop

cluster: ## start three private servers that are one cluster (ARGS=--standbys adds failover; scripts/cluster stop ends them)
	@OROCHI_PROFILE=$${OROCHI_PROFILE:-demo} scripts/install --private
	@scripts/cluster start $(ARGS)

install: ## build the extension and install it into PG_CONFIG's server
	@scripts/install

package: ## build a Debian package for PG_CONFIG's server (ARGS=--check also installs it into a new system and tries it)
	@scripts/package $(ARGS)

check-install: ## install from a git URL (ARGS, default this repository) and run the README's example
	@scripts/check-install $(ARGS)

ifeq ($(OROCHI_TEST_18),1)
run_tests := scripts/setup source-build && scripts/build-postgres 18 && OROCHI_MORE_PG_CONFIGS=$(pg18) scripts/test
else
run_tests := scripts/test
endif

test: ## run the gate: a fixed set of tests with a fixed seed
	@$(run_tests) gate

# JOB does not come from the environment, where a CI system may have set it.
JOB :=
test-all: ## also run the slow tests, as jobs whose results are kept; JOB=list lists them, JOB=... and TESTS=... select
	@$(run_tests) all $(if $(filter list,$(JOB)),--list) $(patsubst %,'--job=%',$(filter-out list,$(JOB))) $(TESTS)

test-full: ## full-size fuzz and crash runs, PostgreSQL's own suites and all majors; TESTS=... selects server tests
	@scripts/test-full $(TESTS)

check-unit: ## run only the Rust tests (cargo pgrx test)
	@scripts/test unit

upgrade: ## pg_upgrade of a server and of a cluster from 15 to 18
	@scripts/upgrade

upstream: ## PostgreSQL's own regression and isolation suites, of MAJOR (default 18)
	@scripts/upstream $(MAJOR)

lint: ## formatting, clippy, ruff and mypy, without warnings (for every PostgreSQL of 16 to 18 in .build as well)
	@scripts/lint $(filter-out $(PG_CONFIG),$(wildcard $(CURDIR)/.build/pg1[678]/bin/pg_config))

postgres: ## put PostgreSQL MAJOR (15 to 18, default 18) into .build, for PG_CONFIG=.build/pgMAJOR/bin/pg_config
	@scripts/setup $(if $(filter 16,$(MAJOR)),fetched-server,source-build)
	@scripts/build-postgres $(MAJOR)

# NAME neither comes from the environment, where it can be the host's name, nor reaches other makefiles, such as PostgreSQL's.
NAME := tpch
bench: ## run the benchmark NAME (default tpch); NAME=list lists them
	@env -u NAME -u MAKEFLAGS scripts/gauge '$(NAME)' $(ARGS)

include scripts/aliases.mk
