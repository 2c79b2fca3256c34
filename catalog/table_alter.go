package catalog

// AlterTable either adds columns, or sets and resets properties.
type AlterTable struct {
	Table            string
	TableID          Opt[TableID]
	AddColumns       []NewColumn
	Set              []Property
	Reset            []string
	Comment          Opt[string]
	IfExists         bool
	ExpectedRevision Opt[Revision]
}
