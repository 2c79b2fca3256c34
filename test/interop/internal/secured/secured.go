// Package secured runs Stave with SASL or TLS, and installs an application's client settings for it.
package secured

import (
	"bytes"
	"net"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"testing"
	"time"

	"github.com/stavedb/stave/certs"
	"github.com/stavedb/stave/internal/testing/testkit"
	"github.com/stavedb/stave/internal/testing/testzk"
	"github.com/stavedb/stave/test/interop/internal/ensemble"
)

// Mode is the way in which an application authenticates.
type Mode string

// The modes. Each is also the name of a directory with client settings in a test's testdata.
const (
	SASL Mode = "sasl"
	TLS  Mode = "tls"
)

// Store is a three-node Stave cluster.
type Store struct {
	*ensemble.Ensemble
	// Address is the application's connect string.
	Address string
	// ConfigDir contains the application's settings and credentials.
	ConfigDir string
	// JVMOptions are the options that the application needs.
	JVMOptions []string
}

// Start starts a cluster that runs until the test finishes. The name of the application is also its SASL
// user, with the password "secret", and the common name of its certificate.
//
// The files in testdata/MODE are copied to ConfigDir, which replaces /etc/APP in their content. With TLS,
// ConfigDir also has ca.crt, and client.pem with the key followed by the certificate.
func Start(t *testing.T, mode Mode, app string, flags ...string) *Store {
	t.Helper()
	dir := t.ArtifactDir()
	s := &Store{ConfigDir: filepath.Join(dir, "config")}
	testkit.NoError(t, os.MkdirAll(s.ConfigDir, 0o755))
	install := func(name string, content []byte) string {
		path := filepath.Join(s.ConfigDir, name)
		testkit.NoError(t, os.WriteFile(path, content, 0o600))
		return path
	}

	files, err := filepath.Glob(filepath.Join("testdata", string(mode), "*"))
	testkit.NoError(t, err)
	for _, file := range files {
		install(filepath.Base(file), bytes.ReplaceAll(read(t, file), []byte("/etc/"+app), []byte(s.ConfigDir)))
	}

	if mode == SASL {
		users := `Server { org.apache.zookeeper.server.auth.DigestLoginModule required user_` + app + `="secret"; };`
		flags = append(flags, "--zookeeper-jaas-file", install("server-jaas.conf", []byte(users)))
		s.JVMOptions = []string{"-Djava.security.auth.login.config=" + filepath.Join(s.ConfigDir, "jaas.conf")}
	} else {
		issue := certs.Issue{Dir: filepath.Join(dir, "certs"), ValidFor: 24 * time.Hour}
		testkit.NoError(t, issue.CA())
		serverDir, err := issue.Node("stave", []string{"127.0.0.1"})
		testkit.NoError(t, err)
		clientDir, err := issue.Client(app)
		testkit.NoError(t, err)
		server := certs.InDir(serverDir)
		client := certs.InDir(clientDir)
		install("ca.crt", read(t, client.CA))
		install("client.pem", slices.Concat(read(t, client.Key), read(t, client.Cert)))
		flags = append(flags,
			"--zookeeper-tls-cert", server.Cert, "--zookeeper-tls-key", server.Key, "--zookeeper-tls-ca", server.CA)
		s.JVMOptions = []string{"-Djavax.net.debug=ssl:handshake"} // for WantTLS12
	}

	s.Ensemble, err = ensemble.Start(t.Context(), ensemble.Config{
		System: ensemble.Stave, Dir: filepath.Join(dir, "store"), Nodes: 3, StaveFlags: flags, TLSPort: mode == TLS,
	})
	testkit.NoError(t, err)
	t.Cleanup(s.Close)

	s.Address = s.ConnectString()
	if mode == TLS {
		s.Address = s.TLSConnectString()
	}
	return s
}

// Settings returns the content of a file in ConfigDir.
func (s *Store) Settings(t *testing.T, name string) string {
	t.Helper()
	return string(read(t, filepath.Join(s.ConfigDir, name)))
}

// Anonymous sends requests to the plaintext port of a node without authenticating, and returns the last
// response.
func (s *Store) Anonymous(t *testing.T, node int, requests ...testzk.Request) (last testzk.Frame) {
	t.Helper()
	raw, err := net.Dial("tcp", s.Addrs()[node])
	testkit.NoError(t, err)
	conn, err := testzk.Connect(raw, testzk.Session{Timeout: 30 * time.Second})
	testkit.NoError(t, err)
	defer conn.Close()
	for _, r := range requests {
		last, err = conn.Do(r)
		testkit.NoError(t, err)
	}
	return last
}

var negotiated = regexp.MustCompile(`Negotiated protocol version: (\S+)`)

// WantTLS12 checks that a JVM's log shows handshakes, and that all of them chose TLS 1.2.
func WantTLS12(t *testing.T, log string) {
	t.Helper()
	var versions []string
	for _, match := range negotiated.FindAllSubmatch(read(t, log), -1) {
		versions = append(versions, string(match[1]))
	}
	versions = slices.Compact(versions)
	if !slices.Equal(versions, []string{"TLSv1.2"}) {
		t.Errorf("%s shows the versions %q, want only TLSv1.2", log, versions)
	}
}

func read(t *testing.T, path string) []byte {
	t.Helper()
	content, err := os.ReadFile(path)
	testkit.NoError(t, err)
	return content
}
