/* The service for the large calls of the calls benchmark. */
typedef opaque blob<>;

program ECHO_PROG {
    version ECHO_V1 {
        blob ECHO(blob) = 1;
    } = 1;
} = 0x20000777;
