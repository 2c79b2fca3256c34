package command

import (
	"context"
	"errors"
	"fmt"
	"io"
	"iter"
	"slices"

	"google.golang.org/grpc"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/internal/protocol/wire"
)

// Pages yields the messages of a streamed list, which all have the same revision. An error is the last element.
// --timeout limits the wait for each page. Unlike Collect, Pages does not start again if the stream breaks.
func Pages[R, M any](
	ctx context.Context, inv *Invocation,
	list func(context.Context, *R, ...grpc.CallOption) (grpc.ServerStreamingClient[M], error), req *R,
) iter.Seq2[*M, error] {
	return func(yield func(*M, error) bool) {
		ctx, cancel := context.WithCancel(ctx)
		defer cancel()
		stream, err := list(ctx, req)
		if err != nil {
			yield(nil, err)
			return
		}

		page, err := stream.Recv() // the client retries this until its timeout
		for !errors.Is(err, io.EOF) {
			if !yield(page, err) || err != nil {
				return
			}
			page, err = nextPage(inv, stream, cancel)
		}
	}
}

// nextPage receives a message, or aborts the stream after --timeout.
func nextPage[M any](inv *Invocation, stream grpc.ServerStreamingClient[M], abort func()) (*M, error) {
	step, cancel := inv.WithTimeout(context.Background())
	defer cancel()
	stop := context.AfterFunc(step, abort)

	page, err := stream.Recv()
	if !stop() {
		return nil, &catalog.Error{
			Code: catalog.ErrRequestTimeOut, Message: fmt.Sprintf("the list has not continued for %s", inv.Timeout),
		}
	}
	return page, err
}

// ShowList prints a list while its pages arrive. As JSON, it is one document with the rows of all pages, which stays
// unterminated after an error. Otherwise, ShowList calls addRows to add each page to g.
func ShowList[P proto.Message](inv *Invocation, pages iter.Seq2[P, error], g *Grid, addRows func(P)) error {
	return inv.WriteOut(func(w io.Writer) error {
		if inv.WantsJSON() {
			return writeJSONList(w, pages)
		}

		for page, err := range pages {
			if err != nil {
				return err
			}
			addRows(page)
			if err := g.writeIfFull(w); err != nil {
				return err
			}
		}
		return g.Write(w)
	})
}

func writeJSONList[P proto.Message](w io.Writer, pages iter.Seq2[P, error]) error {
	var list jsonList
	for page, err := range pages {
		if err != nil {
			return err
		}
		text, err := list.add(page)
		if err != nil {
			return err
		}
		if _, err := w.Write(text); err != nil {
			return err
		}
	}
	_, err := w.Write(list.finish())
	return err
}

// jsonList joins the pages of a list into one JSON object. The first repeated field has the rows, which are passed on
// page by page. The fields that follow it are held until the end.
type jsonList struct {
	// later has the fields after the rows. A repeated field lacks its brackets.
	later     []jsonField
	isStarted bool
	hasRows   bool
}

type jsonField struct {
	protoreflect.FieldDescriptor
	value []byte
}

// add returns the text that a page contributes at once.
func (l *jsonList) add(page proto.Message) (text []byte, err error) {
	fields, err := splitJSON(page)
	if err != nil {
		return nil, err
	}
	at := slices.IndexFunc(fields, jsonField.IsList)
	rows := fields[at]
	later := fields[at+1:]

	if l.isStarted {
		l.merge(later)
	} else {
		text = append(text, '{')
		for _, f := range fields[:at] {
			text = append(f.appendTo(text), ',')
		}
		text = fmt.Appendf(text, "%q:[", rows.Name())
		l.later = later
		l.isStarted = true
	}

	if l.hasRows && len(rows.value) > 0 {
		text = append(text, ',')
	}
	l.hasRows = l.hasRows || len(rows.value) > 0
	return append(text, rows.value...), nil
}

// merge adds the later fields of a page. The position is that of the last page, and other values those of the first.
func (l *jsonList) merge(later []jsonField) {
	for i, f := range later {
		held := &l.later[i]
		switch {
		case f.Name() == "next", f.IsList() && len(held.value) == 0:
			held.value = f.value
		case f.IsList() && len(f.value) > 0:
			held.value = append(append(held.value, ','), f.value...)
		}
	}
}

// finish returns the rest of the document.
func (l *jsonList) finish() []byte {
	text := []byte("]")
	for _, f := range l.later {
		text = f.appendTo(append(text, ','))
	}
	return append(text, "}\n"...)
}

func (f jsonField) appendTo(text []byte) []byte {
	if f.IsList() {
		return fmt.Appendf(text, "%q:[%s]", f.Name(), f.value)
	}
	return fmt.Appendf(text, "%q:%s", f.Name(), f.value)
}

// splitJSON encodes each field of a page. A page has no optional fields, so all pages of a list have the same ones.
func splitJSON(page proto.Message) (fields []jsonField, err error) {
	m := page.ProtoReflect()
	all := m.Descriptor().Fields()
	for i := range all.Len() {
		f := jsonField{FieldDescriptor: all.Get(i)}
		f.value, err = wire.AppendJSONField(nil, m, f.FieldDescriptor)
		if err != nil {
			return nil, err
		}
		if f.IsList() {
			f.value = f.value[len("[") : len(f.value)-len("]")]
		}
		fields = append(fields, f)
	}
	return fields, nil
}
