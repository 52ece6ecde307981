/* Limits the static program to the name services that glibc has built in since 2.34.
 *
 * A static glibc would otherwise load the modules that /etc/nsswitch.conf names, such as myhostname and mdns4. These
 * belong to the system's own glibc, and can crash the program. */
#include <nss.h>

#if !__GLIBC_PREREQ(2, 34)
#error "The static program needs glibc 2.34 or later on the machine that builds it."
#endif

__attribute__((constructor)) static void use_built_in_name_services(void) {
    __nss_configure_lookup("hosts", "files dns");
    __nss_configure_lookup("passwd", "files");
}
