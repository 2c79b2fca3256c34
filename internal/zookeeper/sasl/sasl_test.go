package sasl

import (
	"maps"
	"strings"
	"testing"
)

// The example is from section 4 of RFC 2831.
func TestProof_MatchesRFC(t *testing.T) {
	d := map[string]string{
		"nonce": "OA6MG9tEQGm2hh", "cnonce": "OA6MHXh6VqTrRk", "nc": "00000001", "qop": "auth",
		"digest-uri": "imap/elwood.innosoft.com",
	}
	for method, want := range map[string]string{
		"AUTHENTICATE": "d388dad90d4bbd760a152321f2143af7", "": "ea40f60335c427b5527b84dbabcdfffd",
	} {
		if got := proof("chris:elwood.innosoft.com:secret", method, d); got != want {
			t.Errorf("proof(%q) = %s, want %s", method, got, want)
		}
	}
}

const prefix = `charset=utf-8, realm="zk-sasl-md5",nonce="n",nc=00000001,cnonce="c",digest-uri="zookeeper/zk-sasl-md5"`

// respond completes a response. The secret has the form user:realm:password.
func respond(t *testing.T, message, secret string) []byte {
	t.Helper()
	d, err := parseDirectives([]byte(message))
	if err != nil {
		return []byte(message)
	}
	if d["qop"] == "" {
		d["qop"] = "auth"
	}
	return []byte(message + ",response=" + proof(secret, "AUTHENTICATE", d))
}

func TestVerify(t *testing.T) {
	users := map[string]string{"app": "secret", `a"b,c`: "x", "josé": "naïve"}
	app := prefix + `,username="app"`
	for _, tt := range []struct{ message, secret, user, err string }{
		{app, "app:zk-sasl-md5:secret", "app", ""},
		{app + `,authzid="admin",qop="auth"`, "app:zk-sasl-md5:secret", "app", ""},
		{prefix + `,username="a\"b,c"`, `a"b,c:zk-sasl-md5:x`, `a"b,c`, ""},
		{prefix + `,username="josé"`, "josé:zk-sasl-md5:naïve", "josé", ""},
		{prefix + `,username="josé"`, "jos\xe9:zk-sasl-md5:na\xefve", "josé", ""},
		{app, "app:zk-sasl-md5:wrong", "app", ErrPassword.Error()},
		{prefix + `,username="eve"`, "eve:zk-sasl-md5:", "eve", ErrPassword.Error()},
		{strings.Replace(app, `nonce="n"`, `nonce="old"`, 1), "app:zk-sasl-md5:secret", "app", `nonce is "old"`},
		{strings.Replace(app, "nc=00000001", "nc=00000002", 1), "app:zk-sasl-md5:secret", "app", "nc is"},
		{strings.Replace(app, "zookeeper/", "imap/", 1), "app:zk-sasl-md5:secret", "app", "digest-uri is"},
		{app + ",qop=auth-conf", "app:zk-sasl-md5:secret", "app", "qop is"},
		{app + `,USERNAME="admin"`, "", "", "two values"},
		{app + `,x="`, "", "", "malformed at byte"},
		{app + ",x=" + strings.Repeat("y", 4096), "", "", "limit 4095"},
	} {
		user, token, err := Challenge("n").Verify(respond(t, tt.message, tt.secret), users)
		wrongMessage := err != nil && !strings.Contains(err.Error(), tt.err)
		if user != tt.user || (err == nil) != (tt.err == "") || (err == nil) != (token != nil) || wrongMessage {
			t.Errorf("Verify(%.200s) = %q, %q, %v; want %q and error %q", tt.message, user, token, err, tt.user, tt.err)
		}
	}
}

func TestParseJAAS(t *testing.T) {
	got, err := ParseJAAS(`// user_commented="x"
QuorumServer { org.apache.zookeeper.server.auth.DigestLoginModule required user_peer="p"; };
Server {
	/* user_old="x"; }; */
	org.apache.zookeeper.server.auth.DigestLoginModule required
	user_app="se//cr;et}" user_bare=word
	user_kafka-1.eu = 'a\\b\"c\t\101'
	debug=true;
	Other optional "user_a b"="$5";
};
Client { Module required username="app" password="${ignored}"; };`)
	want := map[string]string{"app": "se//cr;et}", "bare": "word", "kafka-1.eu": "a\\b\"c\tA", "a b": "$5"}
	if err != nil || !maps.Equal(got, want) {
		t.Errorf("ParseJAAS() = %q, %v; want %q", got, err, want)
	}

	for text, want := range map[string]string{
		"": "no Server section",
		`Client { M required user_a="hunter2"; };`:       "no Server section",
		"Server {\nM required user_a=\"hunter2\"\n};":    `line 3: want an option or ";"`,
		`Server { M required user_a="hunter2;};`:         "line 1: want a value",
		`Server { M required user_a="hunter2";`:          "want a login module",
		`Server { M required user_a="hunter2"; }`:        `want ";"`,
		`Server { M required user_a="${hunter2}"; };`:    "system property",
		`Server { M required user_a=x hunter2; };`:       `want "="`,
		`Server { M required user_a="hunter2"; }; /* no`: "want a section name",
	} {
		if _, err := ParseJAAS(text); err == nil || !strings.Contains(err.Error(), want) ||
			strings.Contains(err.Error(), "hunter2") {
			t.Errorf("ParseJAAS(%q) = %v, want %q and no password", text, err, want)
		}
	}
}

func TestParseJAAS_NoUsers(t *testing.T) {
	for _, text := range []string{`Server { };`, `Server { M required; };`, `Server { M required /* user_a="b" */; };`} {
		if users, err := ParseJAAS(text); err != nil || len(users) > 0 {
			t.Errorf("ParseJAAS(%q) = %v, %v; want no users", text, users, err)
		}
	}
}

func FuzzParse(f *testing.F) {
	f.Add(prefix + `,username="app",response=0`)
	f.Add("Server { M required user_a=\"b\\7\"; }; // \xff")
	f.Fuzz(func(t *testing.T, text string) {
		if users, err := ParseJAAS(text); (err == nil) != (users != nil) {
			t.Errorf("ParseJAAS() = %v, %v", users, err)
		}
		if _, _, err := Challenge("n").Verify([]byte(text), nil); err == nil {
			t.Error("Verify() succeeded without users")
		}
	})
}

func TestLogin_AuthenticatesBothSides(t *testing.T) {
	for _, login := range []Login{{"app", "secret"}, {`a"b\c,d`, "pässword"}, {"用户", "密码"}} {
		challenge := NewChallenge()
		response, verify, err := login.Respond(challenge.Token())
		if err != nil {
			t.Fatal(err)
		}

		user, final, err := challenge.Verify(response, map[string]string{login.User: login.Password})
		if err != nil || user != login.User || verify(final) != nil {
			t.Errorf("%q: the server returned %q, %v, and the client %v", login.User, user, err, verify(final))
		}

		for _, forged := range []string{"", "rspauth=" + strings.Repeat("0", 32), string(response)} {
			if verify([]byte(forged)) == nil {
				t.Errorf("the client accepted the final message %q", forged)
			}
		}
	}
}

func TestParseClientJAAS(t *testing.T) {
	got, err := ParseClientJAAS(`Client { M required username="app" password="secret"; };
		KafkaClient { M required username="other" password="${other}"; };`)
	if err != nil || *got != (Login{"app", "secret"}) {
		t.Errorf("got %v, %v, want the credentials of the Client section", got, err)
	}

	for _, text := range []string{
		`Client { Krb5LoginModule required useKeyTab=true; };`, `Client { M required password="hunter2"; };`,
		`Client { M required username="a" password="${hunter2}"; };`, `Client { M required username="a" "hunter2"; };`,
	} {
		if _, err := ParseClientJAAS(text); err == nil || strings.Contains(err.Error(), "hunter2") {
			t.Errorf("%s: error = %v, want one without the password", text, err)
		}
	}
}

func TestParseClientJAAS_FlussSection(t *testing.T) {
	got, err := ParseClientJAAS(`ZookeeperClient { M required username="fluss" password="p"; };`)
	if err != nil || *got != (Login{User: "fluss", Password: "p"}) {
		t.Errorf("ParseClientJAAS() = %v, %v; want the user fluss", got, err)
	}
}
