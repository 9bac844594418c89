role: body_reader
