"""From the text of `.x` files to syntax trees: preprocessor, lexer, parser and includes."""
