package cluster

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"strings"

	"github.com/stavedb/stave/certs"
)

// principal is the name under which all clients of a cluster with TLS authenticate.
const principal = "bench"

// Access has what a client needs to use a cluster that requires TLS.
type Access struct {
	CAFile string
	// Token authenticates an operator.
	Token string
}

// runWithTLS issues certificates, starts the nodes for the first time, and creates a token.
func (c *Cluster) runWithTLS(ctx context.Context) error {
	if _, err := c.runCLI(ctx, "cert", "ca"); err != nil {
		return err
	}
	for _, n := range c.nodes {
		if _, err := c.runCLI(ctx, "cert", "node", n.name, "127.0.0.1"); err != nil {
			return err
		}

		n.certsDir = filepath.Join(c.dir, "certs", n.name)
		config, err := clientConfig(certs.InDir(n.certsDir))
		if err != nil {
			return err
		}
		n.https = &http.Client{Transport: &http.Transport{TLSClientConfig: config}}
	}
	if err := c.Run(ctx); err != nil {
		return err
	}

	// A member's certificate has the operator role.
	asMember := []string{"--endpoints", c.API(0), "--certs-dir", c.nodes[0].certsDir, "access"}
	if _, err := c.runCLI(ctx, append(asMember, "grant", principal, "operator")...); err != nil {
		return err
	}
	token, err := c.runCLI(ctx, append(asMember, "token", principal, "--ttl", "24h")...)
	if err != nil {
		return err
	}

	c.Access = &Access{CAFile: certs.InDir(c.nodes[0].certsDir).CA, Token: token}
	return nil
}

// runCLI runs the stave binary in the cluster's directory, and returns its output.
func (c *Cluster) runCLI(ctx context.Context, args ...string) (string, error) {
	s, ok := c.sys.(staveSystem)
	if !ok {
		return "", fmt.Errorf("the benchmarks do not support TLS for %s", c.Kind)
	}

	var stderr strings.Builder
	cmd := exec.CommandContext(ctx, s.program, args...)
	cmd.Dir = c.dir
	cmd.Stderr = &stderr
	out, err := cmd.Output()
	if err != nil {
		return "", fmt.Errorf("stave %s: %w: %s", strings.Join(args, " "), err, &stderr)
	}
	return strings.TrimSpace(string(out)), nil
}

func clientConfig(files certs.Files) (*tls.Config, error) {
	pair, err := tls.LoadX509KeyPair(files.Cert, files.Key)
	if err != nil {
		return nil, err
	}
	ca, err := os.ReadFile(files.CA)
	if err != nil {
		return nil, err
	}

	roots := x509.NewCertPool()
	roots.AppendCertsFromPEM(ca)
	return &tls.Config{Certificates: []tls.Certificate{pair}, RootCAs: roots, MinVersion: tls.VersionTLS13}, nil
}
