// Package kafka tests unmodified Apache Kafka in ZooKeeper mode, secured with SASL or TLS, while Stave's
// nodes are killed.
package kafka
