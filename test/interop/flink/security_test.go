package flink

import (
	"bytes"
	"context"
	"encoding/json"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stavedb/stave/certs"
	"github.com/stavedb/stave/internal/testing/testkit"
	"github.com/stavedb/stave/test/interop/internal/flinkjob"
	"github.com/stavedb/stave/test/interop/internal/summary"
)

// The first endpoint is a leader that was killed, so each error must stand out from transient failures.
func TestBadCredentials_FailWithoutRetries(t *testing.T) {
	ctx, example := start(t)
	summary.Verdict(t, "Flink job on Paimon: reports bad credentials before it starts")

	caOnly := example.CertsDir("")
	writer := certs.InDir(example.CertsDir(flinkjob.Writer))
	token := readToken(t, example)
	foreign := foreignCertificate(t)
	testkit.Must(example.CLI(ctx, "access", "grant", "analyst", "reader", "shop"))(t)
	testkit.NoError(t, example.IssueToken(ctx, "analyst"))

	secure := strings.Join(testkit.Must(example.Endpoints(ctx))(t), ",")
	plain := strings.ReplaceAll(secure, "https:", "http:")
	example.Stave.Kill(testkit.Must(example.Stave.Leader(ctx))(t))

	withToken := func(file string) []string { return []string{"--certs-dir", caOnly, "--token-file", file} }
	withCert := func(ca, cert, key string) []string { return []string{"--certs-dir", certsDir(t, ca, cert, key)} }
	for _, tc := range []struct {
		name      string
		endpoints string
		flags     []string
		want      string
	}{
		{"no TLS", plain, nil, "HTTP request to an HTTPS server"},
		{"no CA", secure, nil, "the cluster's ca.crt"},
		{"no certificate or token", secure, []string{"--certs-dir", caOnly}, "tls.crt"},
		{"token without TLS", plain, []string{"--token-file", example.TokenFile(flinkjob.Writer)}, "only sent over TLS"},
		{"token for an HTTP endpoint", plain, withToken(example.TokenFile(flinkjob.Writer)), "must start with https://"},
		{"missing token file", secure, withToken("missing.token"), "missing.token"},
		{"two tokens in the file", secure, withToken(tempFile(t, token+"\n"+token)), "must contain only a token"},
		{"unknown token", secure, withToken(tempFile(t, "YQ."+strings.Repeat("A", 43))), "AUTHENTICATE_EXCEPTION"},
		{"role reader", secure, withToken(example.TokenFile("analyst")), "grant analyst writer shop"},
		{"another cluster", secure, withCert(foreign.CA, foreign.Cert, foreign.Key), "check the addresses and the cert"},
		{"certificate from another CA", secure, withCert(writer.CA, foreign.Cert, foreign.Key), "not signed by a CA"},
		{"key of another certificate", secure, withCert(writer.CA, writer.Cert, foreign.Key), "is not the key of tls.crt"},
	} {
		t.Run(tc.name, func(t *testing.T) {
			args := []string{"run", "--stave", tc.endpoints, "--warehouse", example.Warehouse(), "--input", t.TempDir()}
			ctx, cancel := context.WithTimeout(ctx, 2*time.Minute) // a job that starts never exits
			defer cancel()
			out, err := example.Command(ctx, slices.Concat(args, tc.flags)...).CombinedOutput()

			if err == nil || !bytes.Contains(out, []byte(tc.want)) {
				t.Errorf("got %v, want an error that contains %q:\n%s", err, tc.want, out)
			}
			if bytes.Contains(out, []byte("attempts")) {
				t.Errorf("the command retried:\n%s", out)
			}
			if bytes.Contains(out, []byte(token)) {
				t.Errorf("the output contains the token:\n%s", out)
			}
		})
	}
}

func TestCredentials_RotateWhileTheJobRuns(t *testing.T) {
	ctx, example := start(t)
	summary.Verdict(t, "Flink job on Paimon: picks up a new token")
	job := runLocal(ctx, t, example, "before")
	testkit.NoError(t, example.Await(ctx, job))

	// A principal's tokens become invalid when it loses its last permission.
	testkit.Must(example.CLI(ctx, "access", "revoke", flinkjob.Writer))(t)
	testkit.Must(example.CLI(ctx, "access", "grant", flinkjob.Writer, "writer", "shop"))(t)
	testkit.NoError(t, example.IssueToken(ctx, flinkjob.Writer))
	testkit.NoError(t, example.Orders.Write("rotated"))
	testkit.NoError(t, example.Await(ctx, job))

	testkit.Must(example.CLI(ctx, "access", "revoke", flinkjob.Writer))(t)
	testkit.NoError(t, example.Orders.Write("revoked"))
	wantFailure(ctx, t, example, job, 2*flinkjob.Keys, "AUTHENTICATE_EXCEPTION")
}

// checkNoSecretIsStored looks for the job's token in the responses behind Flink's web UI, and in all
// logs, checkpoints, savepoints and serialized operators.
func (s *scenario) checkNoSecretIsStored() {
	token := []byte(readToken(s.t, s.Example))
	for _, view := range []string{"", "/config", "/plan", "/exceptions", "/jobmanager/config"} {
		var response json.RawMessage
		testkit.NoError(s.t, s.flink.get(s.ctx, "/jobs/"+s.flink.job+view, &response))
		if bytes.Contains(response, token) {
			s.t.Errorf("the job's view %q shows the token", view)
		}
	}

	// The running job deletes files, so errors are expected.
	_ = filepath.WalkDir(s.Dir, func(path string, _ fs.DirEntry, _ error) error {
		content, _ := os.ReadFile(path)
		if bytes.Contains(content, token) && path != s.TokenFile(flinkjob.Writer) {
			s.t.Errorf("%s contains the token", path)
		}
		return nil
	})
}

func readToken(t *testing.T, example *flinkjob.Example) string {
	return strings.TrimSpace(string(testkit.Must(os.ReadFile(example.TokenFile(flinkjob.Writer)))(t)))
}

// foreignCertificate issues the writer's certificate from a CA that the cluster does not trust.
func foreignCertificate(t *testing.T) certs.Files {
	issue := certs.Issue{Dir: t.TempDir(), ValidFor: time.Hour}
	testkit.NoError(t, issue.CA())
	return certs.InDir(testkit.Must(issue.Client(flinkjob.Writer))(t))
}

// certsDir returns a certificate directory that consists of the given files.
func certsDir(t *testing.T, ca, cert, key string) string {
	dir := t.TempDir()
	files := certs.InDir(dir)
	testkit.NoError(t, os.Symlink(ca, files.CA))
	testkit.NoError(t, os.Symlink(cert, files.Cert))
	testkit.NoError(t, os.Symlink(key, files.Key))
	return dir
}

func tempFile(t *testing.T, content string) string {
	path := filepath.Join(t.TempDir(), "file")
	testkit.NoError(t, os.WriteFile(path, []byte(content), 0o600))
	return path
}
