package catalog

import (
	"strconv"
)

// Kind identifies a command type. To recognize the command of an [Event], compare its kind with that
// of any value of the type, as in DropTable{}.Kind().
type Kind uint8

// Command is a change to the state. Every command is a struct type that Stave defines, and
// is passed by value. A command and its slices must not be modified after it is submitted.
type Command interface {
	// Kind returns the kind of the command.
	Kind() Kind
}

// String returns the name of the command type, such as "RescaleTable".
func (k Kind) String() string {
	if name := kindNames[k]; name != "" {
		return name
	}
	return "Kind" + strconv.Itoa(int(k))
}
