// Package tablerules decides whether a table's definition is valid. Its functions are pure: they read only the table
// and the limits that they are given. Whatever depends on other rows is checked in package state.
//
//	create.go           builds a new table, and checks its columns, keys and automatic partitions
//	alter.go            which columns and properties may change, and whether the table can be rescaled
//	property.go         the known properties, and the rules that relate them
//	size_target.go      the range of a target bucket size
//	unknown_option.go   which other properties are stored, and which are taken for mistakes
//	property_list.go    sorted lists of properties, which databases have too
//	routing_option.go   options of other systems that would move rows to other buckets
package tablerules
