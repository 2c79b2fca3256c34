package flinkjob

import (
	"bytes"
	"context"
	"fmt"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"strings"

	"github.com/stavedb/stave/certs"
	"github.com/stavedb/stave/test/interop/internal/ensemble"
)

// The principals. Each has a client certificate, and Writer also has a token.
const (
	// Operator may do everything.
	Operator = "operator"
	// Admin has the role admin in the database shop, which creating and rescaling a table need.
	Admin = "shop-admin"
	// Writer has the role writer in the database shop, which the job needs.
	Writer = "orders-job"
)

// CertsDir returns the certificate directory of a principal or node. For the empty name, it returns
// the CA's directory, which has ca.crt but no client certificate.
func (e *Example) CertsDir(name string) string { return filepath.Join(e.Dir, "certs", name) }

// TokenFile returns the path of the file that IssueToken writes.
func (e *Example) TokenFile(principal string) string { return filepath.Join(e.Dir, principal+".token") }

// IssueToken creates a token, and writes it to the principal's token file.
func (e *Example) IssueToken(ctx context.Context, principal string) error {
	token, err := e.CLI(ctx, "access", "token", principal)
	if err != nil {
		return err
	}
	return os.WriteFile(e.TokenFile(principal), token, 0o600)
}

// CLI runs a stave command as Operator, and returns its standard output.
func (e *Example) CLI(ctx context.Context, args ...string) ([]byte, error) {
	var endpoints []string
	for i := range Nodes {
		endpoints = append(endpoints, e.Stave.APIAddr(i))
	}
	flags := []string{"--endpoints", strings.Join(endpoints, ","), "--certs-dir", e.CertsDir(Operator)}
	return e.runStave(ctx, append(flags, args...)...)
}

func (e *Example) runStave(ctx context.Context, args ...string) ([]byte, error) {
	binary, err := ensemble.StaveBinary(ctx)
	if err != nil {
		return nil, err
	}

	var stderr bytes.Buffer
	cmd := exec.CommandContext(ctx, binary, args...)
	cmd.Dir = e.Dir
	cmd.Stderr = &stderr
	out, err := cmd.Output()
	if err != nil {
		return nil, fmt.Errorf("stave %s: %w\n%s", strings.Join(args, " "), err, &stderr)
	}
	return out, nil
}

// issueCertificates uses the CLI, so that the example reads the same files that a user has.
func (e *Example) issueCertificates(ctx context.Context) error {
	commands := [][]string{{"cert", "ca"}}
	for i := range Nodes {
		commands = append(commands, []string{"cert", "node", fmt.Sprint("n", i+1), "127.0.0.1"})
	}
	for _, principal := range []string{Operator, Admin, Writer} {
		commands = append(commands, []string{"cert", "client", principal})
	}
	for _, args := range commands {
		if _, err := e.runStave(ctx, args...); err != nil {
			return err
		}
	}

	credentials, err := certs.Open(certs.InDir(e.CertsDir(Operator)))
	if err != nil {
		return err
	}
	// A connection that is kept would break when its node is killed.
	e.operator = &http.Client{Transport: &http.Transport{TLSClientConfig: credentials.Client(), DisableKeepAlives: true}}
	return nil
}

func (e *Example) grantRoles(ctx context.Context) error {
	if _, err := e.CLI(ctx, "access", "grant", Admin, "admin", "shop"); err != nil {
		return err
	}
	if _, err := e.CLI(ctx, "access", "grant", Writer, "writer", "shop"); err != nil {
		return err
	}
	return e.IssueToken(ctx, Writer)
}
