version: "2"

run:
  timeout: 10m
  tests: true
  # Wait for a concurrent run, for example in another clone, instead of failing.
  allow-serial-runners: true

linters:
  default: none
  enable:
    - errcheck
    - errorlint
    - exhaustive
    - forbidigo
    - govet
    - ineffassign
    - misspell
    - nilerr
    - nolintlint
    - revive
    - staticcheck
    - unconvert
    - unused
    - usetesting
  settings:
    errcheck:
      # Errors from these functions add nothing to the error of the preceding call.
      exclude-functions:
        - (io.ReadCloser).Close
        - (net/http.ResponseWriter).Write
        - (*google.golang.org/grpc.ClientConn).Close
    exhaustive:
      default-signifies-exhaustive: true
      # A switch on an error code lists only the codes that need special handling.
      ignore-types: ^github\.com/stavedb/stave/catalog\.Code$
    forbidigo:
      analyze-types: true
      # Apply must depend only on the state and the entry.
      forbid:
        - pattern: ^time\.(Now|Since|Until|Sleep|After|AfterFunc|Tick|NewTicker|NewTimer)$
          pkg: ^time$
          msg: Apply must be deterministic; have the proposer put the time into the command
        - pattern: ^rand\.
          pkg: ^(math/rand|math/rand/v2|crypto/rand)$
          msg: Apply must be deterministic; have the proposer put random values into the command
    nolintlint:
      require-explanation: true
      require-specific: true
    revive:
      rules:
        - name: blank-imports
        - name: context-as-argument
        - name: context-keys-type
        - name: dot-imports
        - name: error-naming
        - name: error-return
        - name: error-strings
        - name: errorf
        - name: exported
        - name: increment-decrement
        - name: indent-error-flow
        - name: package-comments
        - name: range
        - name: receiver-naming
        - name: redefines-builtin-id
        - name: superfluous-else
        - name: time-naming
        - name: unexported-return
        - name: unreachable-code
        - name: var-declaration
        - name: var-naming
    staticcheck:
      # The ST checks are off by default, and revive covers them. The QF checks are a matter of taste.
      checks: [all, -ST1000, -ST1003, -ST1016, -ST1020, -ST1021, -ST1022, -QF1001, -QF1008]
    usetesting:
      os-temp-dir: true
      context-background: false # a test's context is already canceled when Cleanup runs
      context-todo: true
  exclusions:
    generated: strict
    rules:
      # In tests, an unchecked error surfaces in the next assertion.
      - path: _test\.go$
        linters: [errcheck, errorlint, exhaustive]
      # Java's short time zone IDs.
      - path: autopartition/zone\.go$
        linters: [misspell]
      # hashicorp/raft v1.7.3 still reads and writes this field.
      - linters: [staticcheck]
        text: 'SA1019: .*AppendEntriesRequest\)\.Leader is deprecated'
      # Package state reaches this field through rowhash.Of.
      - linters: [unused]
        path: ^catalog/
        text: (field|type) hashed is unused
      # Only the replicated state machine is barred from using clocks and randomness.
      - path-except: ^(catalog|fsm)/
        linters: [forbidigo]
      - path: _test\.go$
        linters: [forbidigo]

formatters:
  enable:
    - gci
    - gofumpt
    - golines
  settings:
    golines:
      max-len: 120
      tab-len: 1
      reformat-tags: false
      chain-split-dots: false
    gci:
      sections: [standard, default, localmodule]
    gofumpt:
      module-path: github.com/stavedb/stave
  exclusions:
    generated: strict

issues:
  max-issues-per-linter: 0
  max-same-issues: 0
