# Sourced by scripts that compile much. Go's compiler, linker and vet are faster if they collect garbage only at a
# limit. What they write stays the same, and so does its key in the build cache. Tests do not see these variables.
GOFLAGS="'-toolexec=/usr/bin/env GOGC=off GOMEMLIMIT=1500MiB' $(go env GOFLAGS)"
export GOFLAGS
