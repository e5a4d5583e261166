/*
 * A client of the calculator. It finds the server through the host's rpcbind:
 *
 *     calc_client localhost add 5 3
 */

#include <limits.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "calc.h"

static const struct {
    const char *name;
    answer *(*stub)(operands *, CLIENT *);
} OPERATIONS[] = {
    {"add", add_2}, {"subtract", subtract_2}, {"multiply", multiply_2}, {"divide", divide_2},
};

static void exit_with_usage(void)
{
    fputs("usage: calc_client HOST add|subtract|multiply|divide INTEGER INTEGER\n", stderr);
    exit(2);
}

static int parse_integer(const char *text)
{
    char *end;
    long long number = strtoll(text, &end, 10);
    if (end == text || *end != '\0' || number < INT_MIN || number > INT_MAX) {
        fprintf(stderr, "'%s': not an integer of 32 bits\n", text);
        exit(2);
    }
    return (int) number;
}

int main(int argc, char **argv)
{
    answer *(*stub)(operands *, CLIENT *) = NULL;
    for (size_t i = 0; argc == 5 && i < sizeof OPERATIONS / sizeof *OPERATIONS; i++)
        if (strcmp(argv[2], OPERATIONS[i].name) == 0)
            stub = OPERATIONS[i].stub;
    if (stub == NULL)
        exit_with_usage();
    operands arguments = {parse_integer(argv[3]), parse_integer(argv[4])};

    CLIENT *client = clnt_create(argv[1], CALC_PROG, CALC_V2, "tcp");
    if (client == NULL) {
        clnt_pcreateerror(argv[1]);
        return 3;
    }
    client->cl_auth = authunix_create_default(); /* for calc-server --auth=sys */

    /* A stub returns NULL if the call has failed. The calculator's own errors are results. */
    answer *result = stub(&arguments, client);
    if (result == NULL) {
        clnt_perror(client, argv[1]);
        return 3;
    }
    int status = result->status;
    if (status == CALC_OK)
        printf("%d\n", result->answer_u.value);
    else if (status == CALC_DIVISION_BY_ZERO)
        fputs("division by zero\n", stderr);
    else if (status == CALC_OVERFLOW)
        fputs("the result does not fit into 32 bits\n", stderr);
    else
        fprintf(stderr, "%s\n", result->answer_u.message);

    xdr_free((xdrproc_t) xdr_answer, (char *) result);
    auth_destroy(client->cl_auth);
    clnt_destroy(client);
    return status == CALC_OK ? 0 : 1;
}
