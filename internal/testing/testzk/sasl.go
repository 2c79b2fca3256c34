package testzk

import (
	"crypto/md5" // the mechanism is defined with MD5
	"fmt"
	"regexp"
)

// SASL returns a request that carries a SASL token.
func SASL(token string) Request { return Raw(102, token) }

var nonceDirective = regexp.MustCompile(`nonce="([^"]*)"`)

// DigestResponse returns the second request of a DIGEST-MD5 exchange, as the Java client sends it.
func DigestResponse(challenge, user, password string) Request {
	sum := func(format string, args ...any) [md5.Size]byte {
		return md5.Sum(fmt.Appendf(nil, format, args...)) // see the import
	}
	nonce := nonceDirective.FindStringSubmatch(challenge)[1]
	a1 := sum("%s:%s:client", sum("%s:zk-sasl-md5:%s", user, password), nonce)
	response := sum("%x:%s:00000001:client:auth:%x", a1, nonce, sum("AUTHENTICATE:zookeeper/zk-sasl-md5"))
	return SASL(fmt.Sprintf(`charset=utf-8,username=%q,realm="zk-sasl-md5",nonce=%q,nc=00000001,cnonce="client",`+
		`digest-uri="zookeeper/zk-sasl-md5",maxbuf=65536,response=%x,qop=auth`, user, nonce, response))
}
