// Package tablets implements the commands for tablet servers and their replicas: tablet, bucket and rebalance.
package tablets
