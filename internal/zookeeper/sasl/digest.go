// Package sasl implements both sides of SASL DIGEST-MD5 (RFC 2831) as ZooKeeper uses it, and
// reads the credentials from a JAAS file.
//
// RFC 6331 declares the mechanism obsolete. It exists here only because deployed clients use it. It
// provides authentication, but neither integrity nor confidentiality.
package sasl

import (
	"crypto/md5" // the mechanism is defined with MD5
	"crypto/rand"
	"crypto/subtle"
	"encoding/hex"
	"errors"
	"fmt"
	"regexp"
	"strings"
)

const (
	realm     = "zk-sasl-md5"
	digestURI = "zookeeper/" + realm
	// maxResponseBytes is the limit from section 2.1.2 of the RFC.
	maxResponseBytes = 4095
)

// Challenge is the nonce of one authentication attempt. It must not be used again.
type Challenge string

// NewChallenge returns a random challenge.
func NewChallenge() Challenge { return Challenge(rand.Text()) }

// Token returns the message that the server sends first.
func (c Challenge) Token() []byte {
	return fmt.Appendf(nil, `realm="%s",nonce="%s",charset=utf-8,algorithm=md5-sess`, realm, c)
}

// ErrPassword is the error for a wrong password and for an unknown user.
var ErrPassword = errors.New("unknown user or wrong password")

// Verify checks a client's response against the users' passwords. It returns the user that the client
// claims to be, even after an error, and the server's final message.
func (c Challenge) Verify(response []byte, passwords map[string]string) (user string, token []byte, err error) {
	d, err := parseDirectives(response)
	if err != nil {
		return "", nil, err
	}

	user = d["username"]
	if _, ok := d["qop"]; !ok {
		d["qop"] = "auth"
	}

	for _, want := range []struct{ name, value string }{
		{"realm", realm}, {"nonce", string(c)}, {"nc", "00000001"}, {"qop", "auth"}, {"digest-uri", digestURI},
	} {
		if got := d[want.name]; got != want.value {
			return user, nil, fmt.Errorf("%s is %.64q, want %q", want.name, got, want.value)
		}
	}

	if d["cnonce"] == "" {
		return user, nil, errors.New("cnonce is missing")
	}

	password, known := passwords[user]
	// The RFC converts each credential to ISO 8859-1 if possible, but most clients send UTF-8.
	for _, encode := range []func(string) string{func(s string) string { return s }, latin1} {
		secret := encode(user) + ":" + realm + ":" + encode(password)
		// An unknown user takes the same time as a wrong password.
		want := proof(secret, "AUTHENTICATE", d)
		matches := subtle.ConstantTimeCompare([]byte(d["response"]), []byte(want)) == 1
		if matches && known {
			return user, []byte("rspauth=" + proof(secret, "", d)), nil
		}
	}
	return user, nil, ErrPassword
}

// Login holds the credentials of a client.
type Login struct{ User, Password string }

// Respond returns the response to a server's challenge. The verify function checks the server's final
// message, which proves that the server knows the password too.
func (l *Login) Respond(challenge []byte) (response []byte, verify func(final []byte) error, err error) {
	offer, err := parseDirectives(challenge)
	if err != nil || offer["nonce"] == "" {
		return nil, nil, errors.New("the server did not send a DIGEST-MD5 challenge")
	}

	d := map[string]string{
		"nonce": offer["nonce"], "cnonce": rand.Text(), "nc": "00000001", "qop": "auth", "digest-uri": digestURI,
	}
	secret := latin1(l.User) + ":" + realm + ":" + latin1(l.Password)
	quote := strings.NewReplacer(`\`, `\\`, `"`, `\"`).Replace
	response = fmt.Appendf(nil,
		`charset=utf-8,username="%s",realm="%s",nonce="%s",nc=%s,cnonce="%s",digest-uri="%s",response=%s,qop=auth`,
		quote(l.User), realm, quote(d["nonce"]), d["nc"], d["cnonce"], digestURI, proof(secret, "AUTHENTICATE", d))
	verify = func(final []byte) error {
		got, err := parseDirectives(final)
		if err != nil || subtle.ConstantTimeCompare([]byte(got["rspauth"]), []byte(proof(secret, "", d))) != 1 {
			return errors.New("the server did not prove that it knows the password")
		}
		return nil
	}
	return response, verify, nil
}

// proof computes the response value from section 2.1.2.1 of the RFC.
func proof(secret, method string, d map[string]string) string {
	hash := func(parts ...string) []byte {
		sum := md5.Sum([]byte(strings.Join(parts, ":"))) // see the import
		return sum[:]
	}
	a1 := []string{string(hash(secret)), d["nonce"], d["cnonce"]}
	if id, ok := d["authzid"]; ok { // as in ZooKeeper, it does not affect the identity
		a1 = append(a1, id)
	}
	hashA1 := hex.EncodeToString(hash(a1...))
	hashA2 := hex.EncodeToString(hash(method, d["digest-uri"]))
	return hex.EncodeToString(hash(hashA1, d["nonce"], d["nc"], d["cnonce"], d["qop"], hashA2))
}

// latin1 returns s in ISO 8859-1, or unchanged if it has other characters.
func latin1(s string) string {
	var out []byte
	for _, r := range s {
		if r > 0xff {
			return s
		}
		out = append(out, byte(r))
	}
	return string(out)
}

var (
	directive  = regexp.MustCompile(`(?s)^[\s,]*([\w-]+)\s*=\s*(?:"((?:[^"\\]|\\.)*)"|([^\s,"]+))\s*(?:,[\s,]*|$)`)
	quotedPair = regexp.MustCompile(`(?s)\\(.)`)
)

// parseDirectives parses a list of the form name=value,name="value".
func parseDirectives(message []byte) (map[string]string, error) {
	if len(message) > maxResponseBytes {
		return nil, fmt.Errorf("the response has %d bytes, limit %d", len(message), maxResponseBytes)
	}

	out := map[string]string{}
	for rest := string(message); rest != ""; {
		m := directive.FindStringSubmatch(rest)
		if m == nil {
			return nil, fmt.Errorf("the response is malformed at byte %d", len(message)-len(rest))
		}
		name := strings.ToLower(m[1])
		if _, ok := out[name]; ok {
			return nil, fmt.Errorf("the response has two values for %.64q", name)
		}
		out[name] = quotedPair.ReplaceAllString(m[2], "$1") + m[3]
		rest = rest[len(m[0]):]
	}
	return out, nil
}
