data: {key: file}
