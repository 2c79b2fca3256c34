package differential

import (
	"crypto/sha1" // the digest scheme is defined with SHA-1
	"encoding/base64"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	zk "github.com/stavedb/stave/internal/testing/testzk"
	"github.com/stavedb/stave/test/interop/internal/ensemble"
	"github.com/stavedb/stave/test/interop/internal/summary"
)

// authMode is a security configuration that both systems support.
type authMode string

const (
	noSASL       authMode = "unconfigured"
	optionalSASL authMode = "optional"
	requiredSASL authMode = "required"
)

var (
	whoAmI  = zk.Raw(107)
	creator = zk.ACL{Permissions: 31, Scheme: "auth"}
	nobody  = zk.ACL{Permissions: 31, Scheme: "sasl", ID: "nobody"}
)

var authCases = []struct {
	mode authMode
	name string
	run  func(*exchange)
}{
	{noSASL, "digest-md5", func(x *exchange) { x.do("sasl", zk.SASL("")) }},
	{noSASL, "repeated", func(x *exchange) { x.do("sasl", zk.SASL("")); x.do("again", zk.SASL("")) }},
	{noSASL, "other-mechanism", otherMechanism},
	{noSASL, "addauth-sasl", addAuth("sasl")},
	{noSASL, "sasl-acl", func(x *exchange) { x.do("create", zk.Create("/sasl", nil, zk.Persistent, nobody)) }},
	{optionalSASL, "wrong-password", func(x *exchange) { x.login("app", "wrong") }},
	{optionalSASL, "unknown-user", func(x *exchange) { x.login("unknown", "other") }},
	{optionalSASL, "borrowed-password", borrowPassword},
	{optionalSASL, "other-mechanism", otherMechanism},
	{optionalSASL, "after-completion", afterCompletion},
	{optionalSASL, "addauth-unknown", addAuth("unknown")},
	{optionalSASL, "addauth-sasl", addAuth("sasl")},
	{optionalSASL, "addauth-x509", addAuth("x509")},
	{optionalSASL, "anonymous", func(x *exchange) { x.useIdentity("/anonymous") }},
	{optionalSASL, "user", func(x *exchange) { x.login("app", "secret"); x.useIdentity("/user") }},
	{optionalSASL, "superuser", func(x *exchange) { x.login("admin", "master"); x.useIdentity("/superuser") }},
	{optionalSASL, "digest-superuser", func(x *exchange) { addAuth("digest")(x); x.useIdentity("/digest") }},
	{requiredSASL, "request", func(x *exchange) { x.do("getData", zk.GetData("/", false)) }},
	{requiredSASL, "ping", func(x *exchange) { x.send("ping", -2, zk.Raw(11)) }},
	{requiredSASL, "close-session", func(x *exchange) { x.do("close", zk.CloseSession()) }},
	{requiredSASL, "wrong-password", func(x *exchange) { x.login("app", "wrong") }},
	{requiredSASL, "unknown-user", func(x *exchange) { x.login("unknown", "other") }},
	{requiredSASL, "other-mechanism", otherMechanism},
	{requiredSASL, "after-completion", afterCompletion},
	{requiredSASL, "addauth-unknown", addAuth("unknown")},
	{requiredSASL, "digest-superuser", addAuth("digest")},
	{requiredSASL, "user", func(x *exchange) { x.login("app", "secret"); x.useIdentity("/user") }},
}

// otherMechanism sends the start of a GSSAPI token.
func otherMechanism(x *exchange) {
	x.do("sasl", zk.SASL("\x60\x0b\x06\x09\x2a\x86\x48\x86\xf7\x12\x01\x02\x02"))
}

func afterCompletion(x *exchange) {
	x.login("app", "secret")
	x.do("again", zk.SASL(""))
}

// borrowPassword logs in as an unknown user, with the password of the user who logged in last.
func borrowPassword(x *exchange) {
	record(x.t, x.conn.RemoteAddr().String(), func(other *exchange) { other.login("app", "secret") })
	x.login("unknown", "secret")
	x.do("whoAmI", whoAmI)
}

const rootCredentials = "root:master"

func addAuth(scheme string) func(*exchange) {
	return func(x *exchange) { x.send("addauth", -4, zk.Auth(scheme, rootCredentials)) }
}

// Both systems send the same bytes during authentication and close the connection at the same point,
// except for the responses in testdata/auth-differences.txt. An obsolete entry also fails the test.
func TestAuthentication_MatchesZooKeeper(t *testing.T) {
	summary.Verdict(t, "Authentication responses match, except for the listed differences")
	if testing.Short() {
		t.Skip("starts ZooKeeper three times")
	}

	content, err := os.ReadFile("testdata/auth-differences.txt")
	if err != nil {
		t.Fatal(err)
	}

	for _, mode := range []authMode{noSASL, optionalSASL, requiredSASL} {
		t.Run(string(mode), func(t *testing.T) {
			stave := startSecured(t, ensemble.Stave, mode)
			reference := startSecured(t, ensemble.ZooKeeper, mode)
			for _, c := range authCases {
				if c.mode != mode {
					continue
				}

				t.Run(c.name, func(t *testing.T) {
					prefix := fmt.Sprintf("%s/%s ", mode, c.name)
					var got, want []string
					ours := record(t, stave, c.run)
					theirs := record(t, reference, c.run)
					for i := range ours {
						t.Log(ours[i])
						if ours[i] != theirs[i] {
							got = append(got, prefix+"zookeeper "+theirs[i], prefix+"stave     "+ours[i])
						}
					}

					for line := range strings.SplitSeq(string(content), "\n") {
						if strings.HasPrefix(line, prefix) {
							want = append(want, line)
						}
					}

					if !slices.Equal(got, want) {
						t.Errorf("differences:\n%s\nwant:\n%s", strings.Join(got, "\n"), strings.Join(want, "\n"))
					}
				})
			}
		})
	}
}

func startSecured(t *testing.T, system ensemble.System, mode authMode) (addr string) {
	cfg := ensemble.Config{System: system, Dir: t.TempDir()}
	if mode != noSASL {
		jaas := filepath.Join("testdata", "server-jaas.conf")
		sum := sha1.Sum([]byte(rootCredentials)) // see the import
		root := "root:" + base64.StdEncoding.EncodeToString(sum[:])
		cfg.StaveFlags = []string{
			"--zookeeper-jaas-file", jaas,
			"--zookeeper-superuser", "sasl:admin", "--zookeeper-superuser", "digest:" + root,
		}
		cfg.ZooKeeperSettings = []string{
			"authProvider.1=org.apache.zookeeper.server.auth.SASLAuthenticationProvider",
			"superUser=admin", "DigestAuthenticationProvider.superDigest=" + root,
		}
		cfg.JVMProperties = []string{"java.security.auth.login.config=" + jaas}
	}
	if mode == requiredSASL {
		cfg.StaveFlags = append(cfg.StaveFlags, "--zookeeper-require-auth")
		cfg.ZooKeeperSettings = append(cfg.ZooKeeperSettings, "sessionRequireClientSASLAuth=true")
	}

	e, err := ensemble.Start(t.Context(), cfg)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(e.Close)
	return e.Addrs()[0]
}

// exchange records the responses on one connection. It does not use testzk.Conn, which hides pings and
// cannot send the reserved xid of an auth request.
type exchange struct {
	t         *testing.T
	conn      net.Conn
	xid       int32
	responses []string
}

// record runs a case in a new session. A final request shows whether the connection is still usable.
func record(t *testing.T, addr string, run func(*exchange)) []string {
	conn, err := net.Dial("tcp", addr)
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close() // the server may have closed it
	x := &exchange{t: t, conn: conn}
	if x.roundTrip(zk.Encode(int32(0), int64(0), int32(30_000), int64(0), make([]byte, 16), false)) == nil {
		t.Fatalf("%s rejected the session", addr)
	}
	run(x)
	x.do("next", zk.Exists("/missing", false))
	return x.responses
}

// roundTrip sends a frame and returns the next one, or nil if the server has closed the connection.
func (x *exchange) roundTrip(request []byte) []byte {
	err := x.conn.SetDeadline(time.Now().Add(20 * time.Second))
	if err == nil {
		_, err = x.conn.Write(zk.Encode(request))
	}

	frame := make([]byte, 4)
	if err == nil {
		_, err = io.ReadFull(x.conn, frame)
	}
	if errors.Is(err, io.EOF) || errors.Is(err, syscall.ECONNRESET) || errors.Is(err, syscall.EPIPE) {
		return nil
	}
	if err == nil {
		var size int32
		zk.Decode(frame, &size)
		frame = make([]byte, size)
		_, err = io.ReadFull(x.conn, frame)
	}
	if err != nil {
		x.t.Fatalf("after %q: %v", x.responses, err)
	}
	return frame
}

func (x *exchange) do(name string, r zk.Request) []byte {
	x.xid++
	return x.send(name, x.xid, r)
}

// random matches the parts of a SASL token that depend on the server's nonce.
var random = regexp.MustCompile(`(nonce="|rspauth=)[^"]+`)

// send records the response to a request and returns its body. The record omits only what cannot be
// equal: nonces, the value of a positive zxid, the zxids and times in a Stat, and the order of identities.
func (x *exchange) send(name string, xid int32, r zk.Request) []byte {
	frame := x.roundTrip(append(zk.Encode(xid, r.Op), r.Body...))
	if frame == nil {
		x.responses = append(x.responses, name+": closed")
		return nil
	}

	var f zk.Frame
	f.Body = zk.Decode(frame, &f.Xid, &f.Zxid, &f.Code)
	body := fmt.Sprintf("%q", f.Body)
	switch {
	case f.Code != 0 || len(f.Body) == 0:
	case r.Op == zk.SASL("").Op:
		var token []byte
		if rest := zk.Decode(f.Body, &token); token != nil && len(rest) == 0 {
			body = "token " + random.ReplaceAllString(string(token), "$1*")
		}
	case r.Op == zk.GetACL("").Op:
		var acl []zk.ACL
		var stat zk.Stat
		rest := zk.Decode(f.Body, &acl, &stat)
		stat.Czxid = 0
		stat.Mzxid = 0
		stat.Pzxid = 0
		stat.Ctime = 0
		stat.Mtime = 0
		body = fmt.Sprintf("%v %v %q", acl, stat, rest)
	case r.Op == whoAmI.Op:
		var count int32
		rest := zk.Decode(f.Body, &count)
		ids := make([]string, count)
		for i := range ids {
			var scheme, user string
			rest = zk.Decode(rest, &scheme, &user)
			ids[i] = scheme + ":" + user
		}
		slices.Sort(ids) // ZooKeeper uses the order of a hash set
		body = fmt.Sprintf("%v %q", ids, rest)
	}

	x.responses = append(x.responses,
		fmt.Sprintf("%s: xid %d zxid %d code %d %s", name, f.Xid, min(f.Zxid, 1), f.Code, body))
	return f.Body
}

func (x *exchange) login(user, password string) {
	challenge := string(x.do("challenge", zk.SASL("")))
	if !strings.Contains(challenge, "nonce=") {
		x.t.Fatalf("no challenge in %q", x.responses)
	}
	x.do("login", zk.DigestResponse(challenge, user, password))
}

// useIdentity shows the connection's identities, what the auth scheme expands to, and whether ACLs apply.
func (x *exchange) useIdentity(path string) {
	x.do("whoAmI", whoAmI)
	x.do("create", zk.Create(path, nil, zk.Persistent, creator))
	x.do("getACL", zk.GetACL(path))
	x.do("create foreign", zk.Create(path+"-foreign", nil, zk.Persistent, nobody))
	x.do("list foreign", zk.Raw(8, path+"-foreign", false))
}
