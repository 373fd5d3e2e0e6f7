// Lists each archive with archive/tar, or answers with null after an error.
// If the question has a format instead of an archive, the answer is an archive that Go writes in that format.
package main

import (
	"archive/tar"
	"bytes"
	"encoding/hex"
	"encoding/json"
	"hash/crc32"
	"io"
	"os"
	"strings"
	"time"
)

func text(value string) string { return hex.EncodeToString([]byte(value)) }

func list(archive []byte) [][]any {
	rows := [][]any{}
	reader := tar.NewReader(bytes.NewReader(archive))
	for {
		h, err := reader.Next()
		if err == io.EOF {
			return rows
		}
		content, readErr := io.ReadAll(reader)
		if err != nil || readErr != nil {
			return nil
		}
		if h.Typeflag == tar.TypeXGlobalHeader { // Docker and containerd skip it
			continue
		}
		if h.Typeflag == tar.TypeGNUSparse || h.Typeflag == tar.TypeCont {
			h.Typeflag = tar.TypeReg
		}
		if h.Typeflag != tar.TypeChar && h.Typeflag != tar.TypeBlock {
			h.Devmajor, h.Devminor = 0, 0
		}
		xattrs := map[string]string{}
		for key, value := range h.PAXRecords {
			if name, found := strings.CutPrefix(key, "SCHILY.xattr."); found {
				xattrs[name] = text(value)
			}
		}
		rows = append(rows, []any{
			text(strings.TrimRight(h.Name, "/")), h.Typeflag, h.Mode, h.Uid, h.Gid, h.ModTime.UnixNano(),
			text(h.Linkname), h.Devmajor, h.Devminor, xattrs, len(content), crc32.ChecksumIEEE(content),
		})
	}
}

func write(format tar.Format) []byte {
	var archive bytes.Buffer
	writer := tar.NewWriter(&archive)
	long, when := strings.Repeat("long", 30), time.Unix(1700000000, 500)
	for _, h := range []tar.Header{
		{Name: "app/first", Size: 1, AccessTime: when},
		{Name: "app/second", Size: 1},
		{Name: "app/null", Typeflag: tar.TypeChar, Devmajor: 1, Devminor: 3, ChangeTime: when, AccessTime: when},
		{Name: long + "/third", Size: 1},
		{Name: "app/large-id", Size: 1, Uid: 1 << 30, AccessTime: when},
		{Name: "app/link", Typeflag: tar.TypeSymlink, Linkname: long},
	} {
		h.Format, h.ModTime = format, when
		if writer.WriteHeader(&h) == nil { // a format cannot hold every entry
			writer.Write(make([]byte, h.Size))
		}
	}
	writer.Close()
	return archive.Bytes()
}

func main() {
	formats := map[string]tar.Format{"ustar": tar.FormatUSTAR, "pax": tar.FormatPAX, "gnu": tar.FormatGNU}
	in, out := json.NewDecoder(os.Stdin), json.NewEncoder(os.Stdout)
	for {
		var question struct {
			Archive []byte
			Format  string
		}
		if in.Decode(&question) != nil {
			return
		}
		if question.Format != "" {
			out.Encode(write(formats[question.Format]))
		} else {
			out.Encode(list(question.Archive))
		}
	}
}
