# Builds libsunrpc-kv with stock rpcgen. On Debian, install gcc, make, rpcsvc-proto and libtirpc-dev
# first, and libssl-dev for TLS. The targets are all, install, uninstall and clean.

PREFIX ?= /usr/local
LIBDIR ?= $(PREFIX)/lib
INCLUDEDIR ?= $(PREFIX)/include
# Not from the environment, where the name is common, because `clean` removes this directory.
BUILD = build
CFLAGS ?= -O2 -g -Wall -Wextra
OBJCOPY ?= objcopy
TIRPC_CFLAGS ?= $(shell pkg-config --cflags libtirpc 2> /dev/null || echo -I/usr/include/tirpc)
# TLS=1 needs OpenSSL, and TLS=0 leaves it out. By default, the library has TLS if OpenSSL is installed.
TLS ?= $(shell $(CC) $(CPPFLAGS) -E -include openssl/ssl.h - < /dev/null > /dev/null 2>&1 && echo 1)

COMMA := ,
ROOT := $(dir $(lastword $(MAKEFILE_LIST)))
HAS_TLS := $(if $(filter-out 0 no off,$(TLS)),1,0)
VERSION := $(shell n=$$(sed -n 's/^.define KV_STORE_VERSION \([0-9]*\).*/\1/p' $(ROOT)include/kv_store.h); \
	echo $$((n / 10000)).$$((n / 100 % 100)).$$((n % 100)))
SHARED = libsunrpc-kv.so.$(VERSION)
SONAME = $(basename $(basename $(SHARED)))
LIBS = -ltirpc -pthread $(if $(filter 1,$(HAS_TLS)),-lssl -lcrypto)
HEADERS = $(wildcard $(ROOT)include/*.h) $(BUILD)/kv.h
OBJECTS = $(patsubst $(ROOT)src/%.c,$(BUILD)/%.o,$(sort $(wildcard $(ROOT)src/*.c))) $(BUILD)/kv_xdr.o
COMPILE := $(CC) -D_GNU_SOURCE -DHAS_TLS=$(HAS_TLS) -I$(ROOT)include -I$(BUILD) $(TIRPC_CFLAGS) \
	$(CPPFLAGS) $(CFLAGS) -fPIC -fvisibility=hidden -fno-lto

all: $(BUILD)/$(SHARED) $(BUILD)/libsunrpc-kv.a

$(BUILD)/$(SHARED): $(OBJECTS)
	$(CC) $(CFLAGS) $(LDFLAGS) -shared -Wl,-soname,$(SONAME) $^ $(LIBS) -o $@

# The archive holds one object with local symbols, so that a program can have its own codecs for kv.x.
# The linker must not merge its section groups with those of the program, since their symbols are local.
# The file `libs` tells a build without pkg-config what else to link.
$(BUILD)/libsunrpc-kv.a: $(OBJECTS)
	$(CC) $(filter -m% --target=%,$(CFLAGS)) -r -nostdlib $^ -o $(BUILD)/sunrpc-kv.o
	$(OBJCOPY) --localize-hidden --remove-section=.group $(BUILD)/sunrpc-kv.o
	$(AR) rcs $@ $(BUILD)/sunrpc-kv.o
	@echo '$(LIBS)' > $(BUILD)/libs

$(BUILD)/%.o: $(ROOT)src/%.c $(wildcard $(ROOT)src/*.h) $(HEADERS) $(BUILD)/flags
	$(COMPILE) -c $< -o $@

# rpcgen's code has unused variables. It gets its memory from src/codec.c instead of libtirpc.
$(BUILD)/kv_xdr.o: $(BUILD)/kv.h $(BUILD)/flags
	$(COMPILE) -w $(foreach f,bytes string array pointer,-Dxdr_$f=block_xdr_$f) -c $(@:.o=.c) -o $@

$(BUILD)/kv.h: $(ROOT)../interfaces/kv.x $(BUILD)/flags
	cd $(BUILD) && rm -f kv.x kv.h kv_xdr.c
	cp $< $(BUILD) && cd $(BUILD) && rpcgen -c -i 0 -o kv_xdr.c kv.x && rpcgen -h -o kv.h kv.x

# This file changes only if the options do, and everything is then built again.
$(BUILD)/flags: FORCE
	@mkdir -p $(BUILD) && { echo $(COMPILE) $(LDFLAGS) | cmp -s - $@ || echo $(COMPILE) $(LDFLAGS) > $@; }

# The loader doesn't know most directories, or not until ldconfig has run, so programs get an rpath.
install: all
	$(if $(filter-out /%,$(LIBDIR) $(INCLUDEDIR)),$(error cannot install into "$(LIBDIR)" and "$(INCLUDEDIR)"; \
		pkg-config needs absolute paths without spaces, so write $$HOME instead of ~))
	install -d "$(DESTDIR)$(INCLUDEDIR)/sunrpc-kv" "$(DESTDIR)$(LIBDIR)/pkgconfig"
	install -m 644 $(HEADERS) "$(DESTDIR)$(INCLUDEDIR)/sunrpc-kv"
	install -m 644 $(BUILD)/$(SHARED) $(BUILD)/libsunrpc-kv.a "$(DESTDIR)$(LIBDIR)"
	ln -sf $(SHARED) "$(DESTDIR)$(LIBDIR)/$(SONAME)"
	ln -sf $(SONAME) "$(DESTDIR)$(LIBDIR)/libsunrpc-kv.so"
	printf '%s\n' 'libdir=$(LIBDIR)' 'includedir=$(INCLUDEDIR)' '' 'Name: sunrpc-kv' 'Version: $(VERSION)' \
		'Description: The C client of the replicated key-value store sunrpc-kv' \
		'Cflags: -I$${includedir}/sunrpc-kv $(TIRPC_CFLAGS)' 'Libs.private: $(LIBS)' \
		'Libs: -L$${libdir} $(if $(filter /usr,$(PREFIX)),,-Wl$(COMMA)-rpath$(COMMA)$${libdir} )-lsunrpc-kv' \
		> "$(DESTDIR)$(LIBDIR)/pkgconfig/sunrpc-kv.pc"
	chmod 644 "$(DESTDIR)$(LIBDIR)/pkgconfig/sunrpc-kv.pc"

uninstall:
	rm -rf "$(DESTDIR)$(INCLUDEDIR)/sunrpc-kv"
	for file in $(SHARED) $(SONAME) libsunrpc-kv.so libsunrpc-kv.a pkgconfig/sunrpc-kv.pc; do \
		rm -f "$(DESTDIR)$(LIBDIR)/$$file"; done

clean:
	rm -rf $(BUILD)

.PHONY: all install uninstall clean FORCE
.DELETE_ON_ERROR:
