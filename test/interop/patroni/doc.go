// Package patroni tests unmodified Patroni and PostgreSQL while Stave's nodes and the primary are killed.
package patroni
