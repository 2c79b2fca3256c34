package zookeeper

import (
	"crypto/x509"
	"encoding/asn1"
	"encoding/hex"
	"fmt"
	"slices"
	"strings"
	"unicode/utf16"
)

// attribute is one attribute of a distinguished name. Package asn1 decodes a type whose name ends in
// SET as a set.
type (
	attribute struct {
		Type  asn1.ObjectIdentifier
		Value asn1.RawValue
	}
	attributeSET []attribute
)

// keywords holds the attribute types that have a name in RFC 2253.
var keywords = map[string]string{
	"2.5.4.3": "CN", "2.5.4.6": "C", "2.5.4.7": "L", "2.5.4.8": "ST", "2.5.4.9": "STREET", "2.5.4.10": "O",
	"2.5.4.11": "OU", "0.9.2342.19200300.100.1.1": "UID", "0.9.2342.19200300.100.1.25": "DC",
}

// subjectOf returns the x509 identity that ZooKeeper derives from a certificate, which is the result
// of Java's X500Principal.getName. Go's pkix.Name differs in order, keywords and escaping.
func subjectOf(c *x509.Certificate) (string, error) {
	var sets []attributeSET
	if _, err := asn1.Unmarshal(c.RawSubject, &sets); err != nil {
		return "", fmt.Errorf("the certificate's subject is malformed: %w", err)
	}

	var names []string
	for _, set := range slices.Backward(sets) {
		var parts []string
		for _, a := range set {
			keyword, named := keywords[a.Type.String()]
			if !named {
				keyword = a.Type.String()
			}
			if text, ok := decodeString(a.Value); ok && named {
				parts = append(parts, keyword+"="+escapeValue(text))
			} else {
				parts = append(parts, keyword+"=#"+hex.EncodeToString(a.Value.FullBytes))
			}
		}
		names = append(names, strings.Join(parts, "+"))
	}
	return strings.Join(names, ","), nil
}

func decodeString(v asn1.RawValue) (string, bool) {
	var units []uint16
	switch v.Tag {
	case asn1.TagUTF8String, asn1.TagPrintableString, asn1.TagIA5String:
		return string(v.Bytes), true
	case asn1.TagT61String:
		for _, b := range v.Bytes {
			units = append(units, uint16(b))
		}
	case asn1.TagBMPString:
		for b := v.Bytes; len(b) >= 2; b = b[2:] {
			units = append(units, uint16(b[0])<<8|uint16(b[1]))
		}
	default:
		return "", false
	}
	return string(utf16.Decode(units)), true
}

func escapeValue(s string) string {
	first := len(s) - len(strings.TrimLeft(s, " \r"))
	last := len(strings.TrimRight(s, " \r"))
	var b strings.Builder
	for i, r := range s {
		switch {
		case r == 0:
			b.WriteString(`\00`)
		case i < first || i >= last || strings.ContainsRune(`,=+<>#;"\`, r):
			b.WriteString(`\` + string(r))
		default:
			b.WriteRune(r)
		}
	}
	return b.String()
}
