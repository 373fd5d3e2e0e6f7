// Decodes each JSON text into a struct with encoding/json, and answers with the struct, or with null after an error.
package main

import (
	"encoding/json"
	"os"
)

// Words also accepts a single string, like the commands in Docker's API.
type Words []string

func (words *Words) UnmarshalJSON(data []byte) error {
	var list []string
	if json.Unmarshal(data, &list) != nil {
		list = []string{""}
		if err := json.Unmarshal(data, &list[0]); err != nil {
			return err
		}
	}
	*words = list
	return nil
}

type Inner struct {
	Kind string
	Size int64
	Tags []string
}

type Outer struct {
	User   string
	Is     bool
	Limit  *int64
	Cmd    Words
	Env    []string
	Labels map[string]string
	Disks  map[string]Inner
	Steps  []Inner
	Rootfs Inner
	Check  *Inner
}

func main() {
	in, out := json.NewDecoder(os.Stdin), json.NewEncoder(os.Stdout)
	for {
		var text []byte
		if in.Decode(&text) != nil {
			return
		}
		value := new(Outer)
		if json.Unmarshal(text, value) != nil {
			value = nil
		}
		out.Encode(value)
	}
}
