package main

import (
	"bufio"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"reflect"
	"slices"
	"strings"

	"github.com/spf13/cobra"
)

// outputFlag declares -o. Every command knows table, json (one document) and jsonl (a line for
// each element of what json prints as a list); commands whose lines are records also know id,
// which they pass as more.
func (a *app) outputFlag(cmd *cobra.Command, preset string, more ...string) {
	formats := append([]string{"table", "json", "jsonl"}, more...)
	format := cmd.Flags().StringP("output", "o", preset, "output format: "+strings.Join(formats, "|"))
	before(cmd, func() error {
		if !slices.Contains(formats, *format) {
			return usage(fmt.Errorf("output format %q is unknown here; use one of %s", *format, strings.Join(formats, ", ")))
		}
		a.output = *format
		return nil
	})
}

// show prints a value as JSON, or its rows as an aligned table.
func (a *app) show(v any, rows [][2]string) error {
	if a.output != "table" {
		return a.json(v)
	}
	w := a.table()
	for _, r := range rows {
		fmt.Fprintf(w, "%s\t%s\n", r[0], r[1])
	}
	return w.Flush()
}

// list prints a value as JSON, or as a table with a head, whose other lines rows writes.
func (a *app) list(v any, head string, rows func(w io.Writer)) error {
	if a.output != "table" {
		return a.json(v)
	}
	w := a.table()
	fmt.Fprintln(w, head)
	rows(w)
	return w.Flush()
}

// json prints a value as one document, or as lines.
func (a *app) json(v any) error {
	enc := json.NewEncoder(a.out)
	enc.SetEscapeHTML(false)
	list := reflect.ValueOf(v)
	switch {
	case a.output != "jsonl":
		enc.SetIndent("", "  ")
	case list.Kind() == reflect.Slice:
		for i := range list.Len() {
			if err := enc.Encode(list.Index(i).Interface()); err != nil {
				return err
			}
		}
		return nil
	}
	return enc.Encode(v)
}

// itemPrinter writes the items of a list as they come. Only end closes the array of json, so
// that incomplete output is not valid JSON.
type itemPrinter struct {
	format string
	out    *bufio.Writer
	n      int
}

// put writes one item, which has no line break.
func (p *itemPrinter) put(item []byte) error {
	before, behind := "", "\n"
	if p.format == "json" {
		before, behind = ",\n", ""
		if p.n == 0 {
			before = "[\n"
		}
	}
	p.n++
	for _, part := range [][]byte{[]byte(before), item, []byte(behind)} {
		if _, err := p.out.Write(part); err != nil {
			return err
		}
	}
	return nil
}

// flush writes the buffered items. last is true after the last item.
func (p *itemPrinter) flush(last bool) (err error) {
	if last {
		err = p.end()
	}
	return errors.Join(err, p.out.Flush())
}

func (p *itemPrinter) end() error {
	if p.format != "json" {
		return nil
	}
	text := "\n]\n"
	if p.n == 0 {
		text = "[]\n"
	}
	_, err := p.out.WriteString(text)
	return err
}
