// Package solr tests unmodified Apache Solr in SolrCloud mode while Stave's nodes and a shard leader are killed.
package solr
