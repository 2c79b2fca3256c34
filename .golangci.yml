version: "2"

run:
  timeout: 10m
  tests: true
  # One that runs at the same time, as in another clone, is waited for.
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
    - revive
    - staticcheck
    - unconvert
    - unused
    - usetesting
  settings:
    errcheck:
      # What these return adds nothing to the error of the call before them.
      exclude-functions:
        - (io.ReadCloser).Close
        - (net/http.ResponseWriter).Write
        - (*google.golang.org/grpc.ClientConn).Close
    exhaustive:
      default-signifies-exhaustive: true
      # A switch on a code of the error table names the few it treats apart.
      ignore-types: ^github\.com/stavedb/stave/catalog\.Code$
    forbidigo:
      analyze-types: true
      # Apply depends on the state and the entry alone.
      forbid:
        - pattern: ^time\.(Now|Since|Until|Sleep|After|AfterFunc|Tick|NewTicker|NewTimer)$
          pkg: ^time$
          msg: the proposer puts time into the command
        - pattern: ^rand\.
          pkg: ^(math/rand|math/rand/v2|crypto/rand)$
          msg: the proposer puts random values into the command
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
      # The linter's own defaults, less two suggestions that are taste.
      checks: [all, -ST1000, -ST1003, -ST1016, -ST1020, -ST1021, -ST1022, -QF1001, -QF1008]
    usetesting:
      os-temp-dir: true
      context-background: false # a test's context has ended when Cleanup runs
      context-todo: true
  exclusions:
    generated: strict
    rules:
      # In a test an error that is not looked at shows in what the test asserts next.
      - path: _test\.go$
        linters: [errcheck, errorlint, exhaustive]
      # The example is kept short: it does not check errors while it exits.
      - path: examples/sharded/
        linters: [errcheck]
      # Java's short ids of time zones.
      - path: autopartition/zone\.go$
        linters: [misspell]
      # raft v1.7.3 itself still reads and writes this field.
      - linters: [staticcheck]
        text: 'SA1019: .*AppendEntriesRequest\)\.Leader is deprecated'
      # The replicated state machine alone must not know time and chance.
      - path-except: ^(catalog|fsm)/
        linters: [forbidigo]
      - path: _test\.go$
        linters: [forbidigo]

formatters:
  enable:
    - gci
    - gofumpt
  settings:
    gci:
      sections: [standard, default, localmodule]
    gofumpt:
      module-path: github.com/stavedb/stave
  exclusions:
    generated: strict

issues:
  max-issues-per-linter: 0
  max-same-issues: 0
