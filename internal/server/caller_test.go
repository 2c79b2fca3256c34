package server

import (
	"testing"
)

func TestCaller_IPv6NetworkIsOneAccount(t *testing.T) {
	account := func(remote string) string { return (&Caller{Remote: remote}).Account() }
	a := account("[2001:db8::1]:1")
	b := account("[2001:db8::2]:2")
	c := account("[2001:db8:1::1]:1")
	if a != b || a == c {
		t.Errorf("accounts = %s, %s and %s, want only the first two to be equal", a, b, c)
	}
}
