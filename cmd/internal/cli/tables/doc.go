// Package tables implements the commands for the catalog: database, table, partition, layout, route, lake,
// watch, export and import.
package tables
