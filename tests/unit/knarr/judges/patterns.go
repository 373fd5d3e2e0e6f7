// Answers whether patterns match texts. A question is [rule, pattern, text], in which the last two are hexadecimal,
// because they may not be UTF-8. The answer is "1" for a match, "0" for none and "E" for an invalid pattern.
package main

import (
	"encoding/hex"
	"encoding/json"
	"os"
	"path"
	"path/filepath"
	"regexp"
)

func answer(rule, pattern, text string) (bool, error) {
	switch rule {
	case "search":
		return regexp.MatchString(pattern, text)
	case "fullmatch":
		compiled, err := regexp.Compile(pattern)
		if err != nil {
			return false, err
		}
		compiled.Longest()
		span := compiled.FindStringIndex(text)
		return span != nil && span[0] == 0 && span[1] == len(text), nil
	default:
		// Only path.Match checks the part of a pattern that follows a mismatch.
		if _, err := path.Match(pattern, ""); err != nil {
			return false, err
		}
		return filepath.Match(pattern, text)
	}
}

func main() {
	input, output := json.NewDecoder(os.Stdin), json.NewEncoder(os.Stdout)
	for question := []string{}; input.Decode(&question) == nil; {
		pattern, _ := hex.DecodeString(question[1])
		text, _ := hex.DecodeString(question[2])
		isMatch, err := answer(question[0], string(pattern), string(text))
		if err != nil {
			output.Encode("E")
		} else if isMatch {
			output.Encode("1")
		} else {
			output.Encode("0")
		}
	}
}
