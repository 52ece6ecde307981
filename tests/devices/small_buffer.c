/* The TLS of a small device: BearSSL, as on an ESP8266, between standard input and output and a port of 127.0.0.1.
 *
 *     small_buffer PORT BUFFER_BYTES SERVER_CERTIFICATE.der
 *
 * BearSSL asks for the largest records that fit the buffer, and fails at the first that does not. The server must
 * have the elliptic-curve key of the certificate. The exit status is BearSSL's error code. */

#include <arpa/inet.h>
#include <bearssl.h>
#include <poll.h>
#include <stdio.h>
#include <stdlib.h>
#include <unistd.h>

static void require(int holds, const char *step) {
    if (!holds) {
        perror(step);
        exit(100);
    }
}

static const br_ec_public_key *read_key(const char *path) {
    static br_x509_decoder_context decoder;
    unsigned char der[4096];
    FILE *file = fopen(path, "rb");
    require(file != NULL, path);
    br_x509_decoder_init(&decoder, NULL, NULL);
    br_x509_decoder_push(&decoder, der, fread(der, 1, sizeof der, file));
    fclose(file);
    const br_x509_pkey *key = br_x509_decoder_get_pkey(&decoder);
    require(key != NULL && key->key_type == BR_KEYTYPE_EC, "the server's key");
    return &key->key.ec;
}

static int dial(int port) {
    struct sockaddr_in address = {.sin_family = AF_INET, .sin_port = htons(port), .sin_addr = {htonl(INADDR_LOOPBACK)}};
    int server = socket(AF_INET, SOCK_STREAM, 0);
    require(connect(server, (struct sockaddr *)&address, sizeof address) == 0, "connect");
    return server;
}

/* Returns the length of a read or a write, and exits at the end of either stream. */
static size_t moved(ssize_t len) {
    if (len == 0) {
        exit(0);
    }
    require(0 < len, "read or write");
    return (size_t)len;
}

/* Writes the engine's output, or else waits for input that it has room for. */
static void step(br_ssl_engine_context *engine, int server) {
    size_t len;
    unsigned char *bytes;
    if ((bytes = br_ssl_engine_sendrec_buf(engine, &len)) != NULL) {
        br_ssl_engine_sendrec_ack(engine, moved(write(server, bytes, len)));
        return;
    }
    if ((bytes = br_ssl_engine_recvapp_buf(engine, &len)) != NULL) {
        br_ssl_engine_recvapp_ack(engine, moved(write(STDOUT_FILENO, bytes, len)));
        return;
    }
    unsigned state = br_ssl_engine_current_state(engine);
    struct pollfd inputs[] = {
        {.fd = state & BR_SSL_RECVREC ? server : -1, .events = POLLIN},
        {.fd = state & BR_SSL_SENDAPP ? STDIN_FILENO : -1, .events = POLLIN},
    };
    require(0 < poll(inputs, 2, -1), "poll");
    if (inputs[0].revents != 0) {
        bytes = br_ssl_engine_recvrec_buf(engine, &len);
        br_ssl_engine_recvrec_ack(engine, moved(read(server, bytes, len)));
    } else {
        bytes = br_ssl_engine_sendapp_buf(engine, &len);
        br_ssl_engine_sendapp_ack(engine, moved(read(STDIN_FILENO, bytes, len)));
        br_ssl_engine_flush(engine, 0);
    }
}

int main(int count, char **arguments) {
    static unsigned char input[BR_SSL_BUFSIZE_INPUT], output[BR_SSL_BUFSIZE_INPUT];
    static br_ssl_client_context client;
    static br_x509_minimal_context unused;
    static br_x509_knownkey_context known;
    require(count == 4, "three arguments");
    size_t buffer_bytes = strtoul(arguments[2], NULL, 10);
    require(buffer_bytes <= sizeof input, "the buffer's size");

    br_ssl_client_init_full(&client, &unused, NULL, 0);
    br_x509_knownkey_init_ec(&known, read_key(arguments[3]), BR_KEYTYPE_SIGN);
    br_ssl_engine_set_x509(&client.eng, &known.vtable);
    br_ssl_engine_set_buffers_bidi(&client.eng, input, buffer_bytes, output, buffer_bytes);
    br_ssl_client_reset(&client, "localhost", 0);
    int server = dial(atoi(arguments[1]));
    while (br_ssl_engine_current_state(&client.eng) != BR_SSL_CLOSED) {
        step(&client.eng, server);
    }
    int error = br_ssl_engine_last_error(&client.eng);
    fprintf(stderr, "BearSSL ends with code %d\n", error);
    return error;
}
