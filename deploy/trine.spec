# Wraps the files that deploy/package has staged. It defines the macros package_name,
# package_version, package_summary, package_units and staged.
%global _binary_payload w6.gzdio
%global _build_id_links none
%global __os_install_post %{nil}

Name: %{package_name}
Version: %{package_version}
Release: 1
Summary: %{package_summary}
License: Apache-2.0
Requires(post): /usr/bin/systemd-sysusers
%if "%{name}" == "trine"
Recommends: ca-certificates, iproute, keepalived, procps-ng
%endif

%description
%{summary}. Installing the package starts no service.

%install
cp -a "%{staged}/usr" "%{buildroot}"

%post
systemd-sysusers %{name}.conf
if [ -d /run/systemd/system ]; then systemctl daemon-reload || :; fi
# An unattended upgrade of three hosts at once must not break the quorum.
if [ "$1" -gt 1 ]; then
  echo "Services keep running the previous version. Restart them one host at a time."
fi

%preun
# A failure here would block the removal.
if [ "$1" = 0 ]; then
  systemctl --root=/ --quiet disable %{package_units} || :
  # A pattern stands for the instances of a template.
  if [ -d /run/systemd/system ]; then echo %{package_units} | sed 's/@/@*/g' | xargs systemctl stop || :; fi
fi

%postun
if [ -d /run/systemd/system ]; then systemctl daemon-reload || :; fi

%files -f %{staged}/files
%doc /usr/share/doc/%{name}
